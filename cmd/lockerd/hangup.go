package main

import (
	"errors"
	"time"

	"github.com/lockerd/lockerd/internal/settings/timespan"
)

// graceOrOff is the value of --hangup-grace, in the form of cluster.Config.HangupGrace.
type graceOrOff time.Duration

func (g *graceOrOff) Set(text string) error {
	if text == off {
		*g = -1
		return nil
	}
	d, err := timespan.Parse(text)
	if err != nil || d < time.Second || d > 24*time.Hour {
		return errors.New("wants a time from 1s to 24h, or off")
	}
	*g = graceOrOff(d)
	return nil
}

func (g *graceOrOff) String() string {
	switch {
	case *g < 0:
		return off
	case *g == 0:
		return ""
	}
	return time.Duration(*g).String()
}

func (*graceOrOff) Type() string { return "string" }

package main

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/cmd/internal/docker"
	"github.com/lockerd/lockerd/cmd/internal/keep"
	"github.com/lockerd/lockerd/job"
)

// dockerMode is the value of --docker: true, false or "all".
type dockerMode struct{ on, all bool }

// Set implements pflag.Value, like String and Type.
func (d *dockerMode) Set(text string) error {
	word := strings.ToLower(strings.TrimSpace(text))
	on, err := strconv.ParseBool(word)
	all := word == "all"
	if err != nil && !all {
		return errors.New("wants all, true or false")
	}
	*d = dockerMode{on || all, all}
	return nil
}

func (d *dockerMode) String() string { return strconv.FormatBool(d.on) }
func (d *dockerMode) Type() string   { return "boolfunc" } // see killRest

// planRelay plans the relay for a job that is prepared. It returns nil without --docker. As a default,
// that option does nothing on a host without an engine.
func (s *settings) planRelay(j *job.Job) (*keep.Containers, error) {
	if !s.docker.on {
		return nil, nil
	}
	setup, err := docker.NewSetup()
	if err != nil && s.dockerIsDefault {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("--docker: %w", err)
	}
	setup.Owners, setup.Grace, setup.Pause, setup.All = []int{os.Getpid(), j.PID()}, s.job.Grace, s.locker.Failover > 0, s.docker.all
	c, err := keep.PlanRelay(setup)
	if err != nil {
		return nil, fmt.Errorf("--docker: %w", err)
	}
	return c, nil
}

func startRelay(c *keep.Containers) error {
	err := c.Start()
	if err != nil {
		return fmt.Errorf("--docker: %w", err)
	}
	return nil
}

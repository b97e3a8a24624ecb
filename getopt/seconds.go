package getopt

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"
)

// Seconds is the value of an option that takes a time. A plain number means seconds. A value
// can also have a unit, such as 90s, 5m or 2h. Negative values are invalid.
type Seconds time.Duration

// SignedSeconds are Seconds that may be negative.
type SignedSeconds time.Duration

// maxSeconds is the largest plain number of seconds, about thirty years. It does not limit a
// value with a unit.
const maxSeconds = 1e9

var errSeconds = errors.New("wants a number of seconds, or a time such as 90s, 5m or 2h")

func setSeconds(to *time.Duration, text string, signed bool) error {
	d, err := time.ParseDuration(text)
	switch f, e := strconv.ParseFloat(text, 64); { // NaN matches neither case
	case e == nil && math.Abs(f) <= maxSeconds:
		d, err = time.Duration(f*float64(time.Second)), nil
	case e == nil && f > maxSeconds:
		return fmt.Errorf("wants at most %.0f seconds", maxSeconds)
	}
	if err != nil || d < 0 && !signed {
		return errSeconds
	}
	*to = d
	return nil
}

func formatSeconds(d time.Duration) string { return strconv.FormatFloat(d.Seconds(), 'f', -1, 64) }

// String implements pflag.Value.
func (s *Seconds) String() string { return formatSeconds(time.Duration(*s)) }

// Type implements pflag.Value.
func (s *Seconds) Type() string { return "SECONDS" }

// Set implements pflag.Value.
func (s *Seconds) Set(text string) error { return setSeconds((*time.Duration)(s), text, false) }

// String implements pflag.Value.
func (s *SignedSeconds) String() string { return formatSeconds(time.Duration(*s)) }

// Type implements pflag.Value.
func (s *SignedSeconds) Type() string { return "SECONDS" }

// Set implements pflag.Value.
func (s *SignedSeconds) Set(text string) error { return setSeconds((*time.Duration)(s), text, true) }

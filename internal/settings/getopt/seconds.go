package getopt

import (
	"strconv"
	"time"

	"github.com/lockerd/lockerd/internal/settings/timespan"
)

// Seconds is the value of an option that takes a time. A plain number means seconds. A value
// can also have units, such as 90min, 1h30m or 1d. Negative values are invalid.
type Seconds time.Duration

// SignedSeconds are Seconds that may be negative.
type SignedSeconds time.Duration

func setSeconds(to *time.Duration, text string, signed bool) error {
	d, err := timespan.Parse(text)
	if err != nil {
		return err
	}
	if d < 0 && !signed {
		return timespan.ErrSyntax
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

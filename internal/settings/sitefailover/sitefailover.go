// Package sitefailover carries a site's default for lockersh --failover from the option of lockerd to a
// lockersh that has no setting of its own. A node names the time in its answer to FEATURES.
package sitefailover

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/lockerd/lockerd/internal/rules/request"
	"github.com/lockerd/lockerd/internal/settings/timespan"
)

const (
	shortest = request.MinLease * time.Millisecond
	longest  = request.MaxFailover * time.Millisecond

	// prefix begins the feature word, which ends with the time in milliseconds.
	prefix = "default_failover_ms="
)

// Time is a failover time, or 0 for off. It implements pflag.Value.
type Time time.Duration

// Set accepts a time such as 5m, or off. A false in a TOML file also means off.
func (t *Time) Set(text string) error {
	if word := strings.ToLower(strings.TrimSpace(text)); word == "off" || word == "false" {
		text = "0"
	}
	d, err := timespan.Parse(text)
	switch {
	case err != nil:
		return fmt.Errorf("%w, or off", err)
	case d != 0 && !InRange(d):
		return fmt.Errorf("is out of range: use at least %v and at most a week, or off", shortest)
	}
	*t = Time(d)
	return nil
}

// String returns a text that Set accepts.
func (t Time) String() string {
	if t == 0 {
		return "off"
	}
	return time.Duration(t).String()
}

// Type implements pflag.Value.
func (Time) Type() string { return "string" }

// InRange reports whether a request may have this failover time.
func InRange(d time.Duration) bool { return shortest <= d && d <= longest }

// Announce adds the time, unless it is 0, to the line of features at the end of reply.
func Announce(reply []byte, d time.Duration) []byte {
	if d == 0 {
		return reply
	}
	return fmt.Appendf(bytes.TrimSuffix(reply, []byte("\n")), " %s%d\n", prefix, d.Milliseconds())
}

// Announced returns the time in a node's features, or 0 if they have none.
func Announced(features string) (time.Duration, error) {
	for word := range strings.FieldsSeq(features) {
		text, found := strings.CutPrefix(word, prefix)
		if !found {
			continue
		}
		ms, err := strconv.ParseUint(text, 10, 32)
		d := time.Duration(ms) * time.Millisecond
		if err != nil || !InRange(d) {
			return 0, fmt.Errorf("its default failover time of %.20q ms is out of range", text)
		}
		return d, nil
	}
	return 0, nil
}

// Package replacing has the limits and the syntax of the option --replace-after, which lockerd takes and
// lockctl init writes.
package replacing

import (
	"fmt"
	"strings"
	"time"

	"github.com/lockerd/lockerd/internal/settings/timespan"
)

const (
	// MinServers is the size of the smallest cluster that has a leader while one server is dead.
	MinServers = 3

	// MinSilence is about the time that gossip needs to notice a dead server.
	MinSilence = 10 * time.Second
)

// Silence is the value of the option: a time, or 0 for off. It implements pflag.Value.
type Silence time.Duration

// Set accepts a time such as 5m, or off.
func (s *Silence) Set(text string) error {
	if strings.EqualFold(strings.TrimSpace(text), "off") {
		*s = 0
		return nil
	}
	d, err := timespan.Parse(text)
	switch {
	case err != nil:
		return fmt.Errorf("%w, or off", err)
	case d != 0 && d < MinSilence:
		return fmt.Errorf("wants at least %v, or off", MinSilence)
	}
	*s = Silence(d)
	return nil
}

// String returns a text that Set accepts.
func (s Silence) String() string {
	if s == 0 {
		return "off"
	}
	return time.Duration(s).String()
}

// Type implements pflag.Value.
func (Silence) Type() string { return "string" }

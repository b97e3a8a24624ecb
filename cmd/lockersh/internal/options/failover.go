package options

import (
	"strings"

	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// failoverTime is the value of --failover: a time, or "off". A false in client.toml also means off.
type failoverTime struct{ getopt.Seconds }

// Set implements pflag.Value.
func (f *failoverTime) Set(text string) error {
	if word := strings.ToLower(strings.TrimSpace(text)); word == "off" || word == "false" {
		text = "0"
	}
	return f.Seconds.Set(text)
}

package main

import (
	"net"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster"
)

// onAllAddresses only claims to listen on all addresses.
type onAllAddresses struct{ net.Listener }

func (onAllAddresses) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4zero, Port: 1755} }

func TestOpenHTTPPortWarnsIfAnybodyCanBreakLocks(t *testing.T) {
	for settings, want := range map[[2]string]bool{
		{"any", "any"}: true, {"any", "owner"}: true, {"any", "admin"}: false, {"loopback", "any"}: false, {"off", "any"}: false,
	} {
		var log strings.Builder
		o := options{access: cluster.Access{KeyFile: "key", Plaintext: settings[0], Break: settings[1]}}
		o.warnOfAccess(t.Context(), listeners{http: onAllAddresses{}}, hclog.New(&hclog.LoggerOptions{Output: &log}))
		if strings.Contains(log.String(), "break locks") != want {
			t.Errorf("--plaintext and --break %v: got %q, want a warning: %v", settings, log.String(), want)
		}
	}
}

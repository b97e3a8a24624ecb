package locker

import (
	"testing"
	"time"

	"github.com/lockerd/lockerd/transport"
)

// TestDefaultTimeLimitsKeepAWaitersPlace checks limits that depend on each other, but are set in
// different packages.
func TestDefaultTimeLimitsKeepAWaitersPlace(t *testing.T) {
	const gap = 30 * time.Second // every waiter must survive a network failure of this length
	for _, c := range []struct {
		what        string
		need, limit time.Duration
	}{
		{"a waiter leaves a dead node soon", transport.ServerSilence, 10 * time.Second},
		{"a waiter stays at its node if one probe is lost", 2 * serverProbe, transport.ServerSilence},
		{
			"the place is kept while a waiter notices a dead node, tries two more, and waits for an election",
			transport.ServerSilence + 2*DefaultConnectTimeout + electionTime + lastPause, transport.PlaceKept,
		},
		{"a waiter retries fast until the end of a gap", gap, transport.ServerSilence - serverProbe + transport.PlaceKept},
		{"a connection outlasts a gap, and the idle time before and after it", gap + 2*serverProbe, transport.ClientSilence},
	} {
		if c.need >= c.limit {
			t.Errorf("%s: this takes %v, want less than %v", c.what, c.need, c.limit)
		}
	}
}

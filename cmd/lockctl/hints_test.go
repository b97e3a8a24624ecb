package main

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
)

func TestBreakWarnsThatWaitingEndsNoSilentJob(t *testing.T) {
	for _, c := range []struct {
		hold  api.Hold
		warns bool
	}{{api.Hold{}, true}, {api.Hold{Failover: 20_000, Pinned: true}, true}, {api.Hold{Failover: 20_000}, false}} {
		c.hold.Doubt, c.hold.Ending = &api.Doubt{State: api.HostSilent}, &api.Ending{Left: 10_000}
		got := nowHint(c.hold)
		if strings.Contains(got, "waiting does not end its job") != c.warns {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestBreakWarnsOfPendingWrites(t *testing.T) {
	for _, hasNode := range []bool{false, true} {
		got := nowHint(api.Hold{
			Failover: 20_000, Pinned: true, PinnedBy: "writes to /nfs", RebootFrees: hasNode,
			PinKind: "writes", Writes: &api.Writes{Kind: "seen", Path: "/nfs"},
			Doubt: &api.Doubt{State: api.HostSilent}, Ending: &api.Ending{Left: 10_000},
		})
		mayBePod := !hasNode
		if !strings.Contains(got, "switch the host off") || strings.Contains(got, "run sync") != mayBePod {
			t.Errorf("with a node: %v: got %q", hasNode, got)
		}
	}
}

func TestLogsNamesAFileThatCouldNotBeOpened(t *testing.T) {
	for status, want := range map[int]string{73: "cannot open the file of --log", 1: "needs lockersh --log FILE"} {
		got := whyNoOutput(api.Record{Status: &status})
		if !strings.Contains(got, want) {
			t.Errorf("status %d: got %q, want %q", status, got, want)
		}
	}
}

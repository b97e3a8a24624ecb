package main

import (
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
)

func TestStopBeyondTheCountOfTheJobsGetsANote(t *testing.T) {
	const note = "gpu now grants only the slots 0 to 3; check the number with lockctl usage gpu"
	for _, c := range []struct {
		count       uint32
		slots, want string
	}{{4, "4", note}, {4, "1-4", note}, {4, "3", ""}, {4, "", ""}, {0, "4", ""}} {
		got := beyondCount(api.Why{Lock: "gpu", Slots: c.count}, c.slots)
		if got != c.want {
			t.Errorf("--slot %q with the count %d: got %q, want %q", c.slots, c.count, got, c.want)
		}
	}
}

package explain

import (
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
)

func TestWaitSaysForWhatAndUntilWhen(t *testing.T) {
	silent := &api.Doubt{State: api.HostSilent, Heard: time.Now().Add(-time.Hour).UnixMilli(), Left: 278_000}
	broken := &api.Ending{Cause: "broken", By: "ann", Left: 20_000}
	const forget = "no move-after of a lock rule applies to the hold; if the host is down, an operator or administrator can run lockctl forget n"
	for want, h := range map[string]api.Hold{
		"by itself in 4m38s, unless its job answers": {Doubt: silent, Failover: 300_000},
		"by itself when a job asks for it":           {Doubt: silent, Failover: 1000, Overdue: true},
		"by itself in 20s":                           {Doubt: &api.Doubt{State: silent.State, Heard: silent.Heard, Left: 20_000}, Pinned: true, Ending: broken},
		"by itself in 4m38s":                         {Doubt: silent, Lease: 300_000, Ending: broken},
		"s; " + forget:                               {Doubt: silent, NeedsPerson: true, Ending: broken},
		"pinned; " + forget:                          {Doubt: silent, Failover: 1000, Pinned: true, NeedsPerson: true},
		"run lockctl break --now --fence 7 a":        {Doubt: silent, KeptFor: api.KeptForChild, NeedsPerson: true, Fence: 7, Lock: "a"},
		"its job should be gone within 20s, including any time to kill it": {Ending: broken},
	} {
		h.Host = "n"
		got := Wait(h)
		if !strings.HasSuffix(got, want) || Silent(h) != strings.HasPrefix(got, "host n has been silent for 1h") {
			t.Errorf("got %q, want the end %q", got, want)
		}
	}
}

func TestEachStateOfAHoldHasAWord(t *testing.T) {
	for want, h := range map[string]api.Hold{
		"":             {Failover: 1000, KeptBy: WithCommand + "container a", KeptFor: api.KeptForOutside},
		"stranded":     {Stranded: true, KeptBy: "container a", KeptFor: api.KeptForOutside},
		"unsure":       {Unsure: "no pidfd"},
		"kept":         {KeptBy: KeptByChild, KeptFor: api.KeptForChild},
		"disconnected": {ReturnIn: 1},
		"overdue":      {Overdue: true},
		"pinned silent ending": {
			Pinned: true, Doubt: &api.Doubt{State: api.HostSilent}, Ending: &api.Ending{},
		},
	} {
		if got := strings.Join(Words(h), " "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestOwnWaitersTakeOneLine(t *testing.T) {
	why := api.Why{Lock: "a", Queue: 15}
	for i := range why.Queue {
		why.Waiters = append(why.Waiters, api.Waiter{Owner: "ann", Place: i + 1})
	}
	got := strings.Join(Lines(why, func(string) bool { return true }), "\n")
	if want := "a is not held\nyour places are 1-15 of 15"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestPauseOfAllLocksNamesNoPrefix(t *testing.T) {
	var all api.Pause
	all.Scope, all.By = api.ScopePrefix, "ann"
	got := strings.Join(Lines(api.Why{Lock: "a", Paused: &api.Pauses{Pauses: []api.Pause{all}}}, func(string) bool { return false }), "\n")
	if !strings.Contains(got, "ann has stopped the grants for all locks") {
		t.Errorf("got %q", got)
	}
}

package view

import (
	"slices"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

func TestWhySaysForWhomIdleSlotsAreKept(t *testing.T) {
	take := func(n uint32) fsm.Extras { return fsm.Extras{Terms: &fsm.Terms{Take: n}} }
	gpu := []string{"gpu"}
	for want, waiter := range map[string]fsm.Acquire{
		"2 idle slots are kept for bob at place 1, which needs 3":       {Locks: gpu, Extras: take(3)},
		"2 idle slots are kept for bob at place 1, which needs 4":       {Locks: gpu},
		"1 idle slot is kept for bob at place 1, which also needs disk": {Locks: []string{"gpu", "disk"}, Choice: fsm.All, Amounts: []fsm.Amount{{Take: 1}, {}}},
	} {
		m := fsm.New()
		waiter.Owner, waiter.Block = "bob", true
		for _, c := range []fsm.Command{
			fsm.UseFormat{Format: fsm.LatestFormat},
			fsm.SetSlots{Lock: "gpu", Count: 4},
			fsm.Acquire{Owner: "ann", Locks: gpu, Extras: take(2)},
			fsm.Acquire{Owner: "ann", Locks: []string{"disk"}},
			waiter,
		} {
			m.Apply(fsm.Entry{Proposals: []fsm.Proposal{{Command: c}}})
		}
		why := LockOf(m, 0, "gpu", "").Why(time.Now(), func(p []fsm.Process) []string { return make([]string, len(p)) })
		if lines := explain.Lines(why, func(string) bool { return false }); !slices.Contains(lines, want) {
			t.Errorf("got %q, want %q", lines, want)
		}
		HideDeadlock(why, func([]string) bool { return false })
		if why.Kept[0].Also != nil {
			t.Errorf("a hidden lock is named: %q", why.Kept[0].Also)
		}
	}
}

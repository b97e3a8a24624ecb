package fsm

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

func TestOnlyACommandThatWasCutShortMakesItsLeftoversAnAlarm(t *testing.T) {
	for _, c := range []struct {
		format       uint64
		kind         fact.Kept
		runs, alarms bool
	}{
		{schema.FormatFacts, fact.KeptCutShort, false, true},
		{schema.FormatFacts, fact.KeptIntended, true, false},
		{schema.FormatFacts, "", false, false}, // a released lockersh, with or without --wait-all
		{schema.FormatFacts - 1, fact.KeptCutShort, false, false},
	} {
		leader := schema.Acquire{Owner: "ann", Locks: []string{"web"}, Call: schema.Call{Name: "web", Digest: 1}, Process: schema.Process{Host: "a", PID: 1}, Autounlock: true}
		standby := leader
		standby.Owner, standby.Block, standby.Standby = "bob", true, true
		m := New()
		apply(m, schema.UseFormat{Format: c.format}, leader, standby, schema.KeptBy{Fence: 1, Text: "sleep (7)", Kind: c.kind})
		due := m.now + 30_000

		// Neither another process nor a restart of the server starts the time again.
		m.now += 20_000
		m.execute(schema.Ask{}, schema.KeptBy{Fence: 1, Text: "sleep (8)", Kind: c.kind})
		m, err := Restore(encode(t, m))
		if err != nil {
			t.Fatal(err)
		}
		for now, alarms := range map[schema.Millis]bool{due - 1: false, due: c.alarms} {
			f, waitCounts := m.Finding(m.Hold(1), now), m.OldestCountedWait(now) != nil
			if f.RunsJob() != c.runs || f.NeedsPerson() != alarms || waitCounts != alarms {
				t.Errorf("%+v at %d: the hold is %v; its job runs: %v; the standby's wait counts: %v", c, now, f.Standing, f.RunsJob(), waitCounts)
			}
		}
	}
}

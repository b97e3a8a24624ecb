package fsm

import (
	"errors"
	"strings"
	"testing"
)

// tableWithFailover returns a table with a late hold, its waiter, and a pinned hold.
func tableWithFailover(t testing.TB) *Machine {
	m := New()
	request := func(owner, lock string) Acquire {
		return Acquire{Owner: owner, Locks: []string{lock}, Block: true, Extras: Extras{Failover: 10_000}}
	}
	apply(m, UseFormat{Format: FormatNotice}, request("ann", "a"), request("bob", "a"), request("cat", "b"),
		Renew{Owner: "cat", Fence: 2, Pin: Pin{Turn: 300, Pinned: true}})
	m.Apply(Entry{Now: 6000})
	mustCheck(t, m)
	return m
}

func TestRestoreRefusesImpossibleFailovers(t *testing.T) {
	for name, damage := range map[string]func(*Hold){
		"with a lease":          func(h *Hold) { h.Lease = 60_000 },
		"late and pinned":       func(h *Hold) { h.Pin.Pinned = true },
		"due too early":         func(h *Hold) { h.setDue(10_000) },
		"unwanted with a queue": func(h *Hold) { h.Contact, h.Failover = ContactUnwanted, 1; h.setDue(0) },
	} {
		m := tableWithFailover(t)
		damage(m.Hold(1))
		if _, err := restoreFlawless(encode(t, m)); !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), "I23") {
			t.Errorf("%s: got %v, want a violation of I23", name, err)
		}
	}
}

func TestEndingHoldLastsUntilItsJobIsPaused(t *testing.T) {
	broken, renewed := Break{Locks: []string{"a"}}, Renew{Owner: "ann", Fence: 1}
	for name, c := range map[string]struct {
		steps      map[Millis]Command
		limit, end Millis
	}{
		"cut off":             {steps: map[Millis]Command{5000: renewed, 10_000: broken}, end: 65_000},
		"cut off, limit":      {limit: 10_000, end: 60_000},
		"silent for long":     {steps: map[Millis]Command{90_000: broken}, end: 110_000},
		"renews once more":    {steps: map[Millis]Command{10_000: broken, 12_000: renewed}, end: 72_000},
		"renews all the time": {steps: map[Millis]Command{10_000: broken, 50_000: renewed, 89_000: renewed}, end: 90_000},
	} {
		m := New()
		apply(m, UseFormat{Format: FormatNotice},
			Acquire{Owner: "ann", Locks: broken.Locks, Limit: c.limit, Extras: Extras{Notice: 20_000, Failover: 60_000}})
		for now := Millis(1000); now <= c.end+1000; now += 1000 {
			e := Entry{Now: now}
			if step := c.steps[now]; step != nil {
				e.Proposals = []Proposal{{Command: step}}
			}
			m.Apply(e)
			mustCheck(t, m)
			if held := m.Hold(1) != nil; held != (now <= c.end) {
				t.Fatalf("%s: held is %v at %d, want the end just after %d", name, held, now, c.end)
			}
		}
	}
}

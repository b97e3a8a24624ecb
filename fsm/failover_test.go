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
		"due too early":         func(h *Hold) { h.Due = 10_000 },
		"unwanted with a queue": func(h *Hold) { h.Contact, h.Due, h.Failover = ContactUnwanted, 0, 1 },
	} {
		m := tableWithFailover(t)
		damage(m.Hold(1))
		if _, err := Restore(encode(t, m)); !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), "I23") {
			t.Errorf("%s: got %v, want a violation of I23", name, err)
		}
	}
}

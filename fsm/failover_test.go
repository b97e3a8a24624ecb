package fsm

import (
	"errors"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// tableWithFailover returns a table with a late hold, its waiter, and a pinned hold.
func tableWithFailover(t testing.TB) *Machine {
	m := New()
	request := func(owner, lock string) schema.Acquire {
		return schema.Acquire{Owner: owner, Locks: []string{lock}, Block: true, Extras: schema.Extras{Failover: 10_000}}
	}
	apply(m, schema.UseFormat{Format: schema.FormatNotice}, request("ann", "a"), request("bob", "a"), request("cat", "b"),
		schema.Renew{Owner: "cat", Fence: 2, Pin: schema.Pin{Turn: 300, Pinned: true}})
	m.Apply(schema.Entry{Now: 6000})
	mustCheck(t, m)
	return m
}

func TestRestoreRefusesImpossibleFailovers(t *testing.T) {
	for name, damage := range map[string]func(*schema.Hold){
		"with a lease":          func(h *schema.Hold) { h.Lease = 60_000 },
		"late and pinned":       func(h *schema.Hold) { h.Pin.Pinned = true },
		"due too early":         func(h *schema.Hold) { h.SetDue(10_000) },
		"unwanted with a queue": func(h *schema.Hold) { h.Contact, h.Failover = schema.ContactUnwanted, 1; h.SetDue(0) },
	} {
		m := tableWithFailover(t)
		damage(m.Hold(1))
		if _, err := restoreFlawless(encode(t, m)); !errors.Is(err, wire.ErrCorrupt) || !strings.Contains(err.Error(), "I23") {
			t.Errorf("%s: got %v, want a violation of I23", name, err)
		}
	}
}

func TestEndingHoldLastsUntilItsJobIsPaused(t *testing.T) {
	broken, renewed := schema.Break{Locks: []string{"a"}}, schema.Renew{Owner: "ann", Fence: 1}
	for name, c := range map[string]struct {
		steps      map[schema.Millis]schema.Command
		limit, end schema.Millis
	}{
		"cut off":             {steps: map[schema.Millis]schema.Command{5000: renewed, 10_000: broken}, end: 65_000},
		"cut off, limit":      {limit: 10_000, end: 60_000},
		"silent for long":     {steps: map[schema.Millis]schema.Command{90_000: broken}, end: 110_000},
		"renews once more":    {steps: map[schema.Millis]schema.Command{10_000: broken, 12_000: renewed}, end: 72_000},
		"renews all the time": {steps: map[schema.Millis]schema.Command{10_000: broken, 50_000: renewed, 89_000: renewed}, end: 90_000},
	} {
		m := New()
		apply(m, schema.UseFormat{Format: schema.FormatNotice},
			schema.Acquire{Owner: "ann", Locks: broken.Locks, Limit: c.limit, Extras: schema.Extras{Notice: 20_000, Failover: 60_000}})
		for now := schema.Millis(1000); now <= c.end+1000; now += 1000 {
			e := schema.Entry{Now: now}
			if step := c.steps[now]; step != nil {
				e.Proposals = []schema.Proposal{{Command: step}}
			}
			m.Apply(e)
			mustCheck(t, m)
			if held := m.Hold(1) != nil; held != (now <= c.end) {
				t.Fatalf("%s: held is %v at %d, want the end just after %d", name, held, now, c.end)
			}
		}
	}
}

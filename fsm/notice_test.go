package fsm

import (
	"errors"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// tableWithNotices returns a table with an ending, orphaned hold and a waiter with a notice.
func tableWithNotices(t testing.TB) *Machine {
	m := New()
	a := schema.Acquire{Owner: "ann", Locks: []string{"a"}, Block: true, Process: fullProcess(), Autounlock: true, Extras: schema.Extras{Notice: 15_000}}
	apply(m, schema.UseFormat{Format: schema.FormatNotice}, schema.NodeJoin{Name: "n1", Nonce: [16]byte{1}})
	m.Apply(schema.Entry{Now: 300, Proposals: []schema.Proposal{{Ask: schema.Ask{Node: 1, Seq: 1}, Command: a}}})
	a.Owner = "bob"
	apply(m, a, schema.Break{Locks: a.Locks, By: "root"}, schema.KeptBy{Fence: 1, Text: "cc1 (4711)"},
		schema.ProcessGone{Process: a.Process, Fences: []schema.Fence{1}, Unwatched: true})
	mustCheck(t, m)
	return m
}

func TestRestoreRefusesImpossibleNotices(t *testing.T) {
	for name, damage := range map[string]func(*Machine, *schema.Hold){
		"hold in format 5": func(m *Machine, _ *schema.Hold) { m.format = schema.FormatRuns },
		"waiter in format 5": func(m *Machine, h *schema.Hold) {
			m.format, h.Notice, h.Ending = schema.FormatRuns, 0, nil
			forgetDeath(h)
		},
		"long notice":                 func(_ *Machine, h *schema.Hold) { h.Notice = schema.MaxNotice + 1 },
		"ending without a notice":     func(_ *Machine, h *schema.Hold) { h.Notice = 0 },
		"ending in the future":        func(_ *Machine, h *schema.Hold) { h.Ending.At++ },
		"orphaned without autounlock": func(_ *Machine, h *schema.Hold) { h.Autounlock = false },
	} {
		m := tableWithNotices(t)
		damage(m, m.Hold(1))
		if _, err := restoreFlawless(encode(t, m)); !errors.Is(err, wire.ErrCorrupt) || !strings.Contains(err.Error(), "I22") {
			t.Errorf("%s: got %v, want a violation of I22", name, err)
		}
	}
}

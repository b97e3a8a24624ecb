package fsm

import (
	"errors"
	"strings"
	"testing"
)

// tableWithNotices returns a table with an ending, orphaned hold and a waiter with a notice.
func tableWithNotices(t testing.TB) *Machine {
	m := New()
	a := Acquire{Owner: "ann", Locks: []string{"a"}, Block: true, Process: fullProcess(), Autounlock: true, Extras: Extras{Notice: 15_000}}
	apply(m, UseFormat{Format: FormatNotice}, NodeJoin{Name: "n1", Nonce: [16]byte{1}})
	m.Apply(Entry{Now: 300, Proposals: []Proposal{{Ask: Ask{1, 1}, Command: a}}})
	a.Owner = "bob"
	apply(m, a, Break{Locks: a.Locks, By: "root"}, KeptBy{Fence: 1, Text: "cc1 (4711)"},
		ProcessGone{Process: a.Process, Fences: []Fence{1}, Unwatched: true})
	mustCheck(t, m)
	return m
}

func TestRestoreRefusesImpossibleNotices(t *testing.T) {
	for name, damage := range map[string]func(*Machine, *Hold){
		"hold in format 5": func(m *Machine, _ *Hold) { m.format = FormatRuns },
		"waiter in format 5": func(m *Machine, h *Hold) {
			m.format, h.Notice, h.Ending = FormatRuns, 0, nil
			h.forgetDeath()
		},
		"long notice":                 func(_ *Machine, h *Hold) { h.Notice = MaxNotice + 1 },
		"ending without a notice":     func(_ *Machine, h *Hold) { h.Notice = 0 },
		"ending in the future":        func(_ *Machine, h *Hold) { h.Ending.At++ },
		"orphaned without autounlock": func(_ *Machine, h *Hold) { h.Autounlock = false },
	} {
		m := tableWithNotices(t)
		damage(m, m.Hold(1))
		if _, err := restoreFlawless(encode(t, m)); !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), "I22") {
			t.Errorf("%s: got %v, want a violation of I22", name, err)
		}
	}
}

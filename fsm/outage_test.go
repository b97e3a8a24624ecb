package fsm

import (
	"errors"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// tableAfterOutage returns a table with a node and a waiter that have returned, and a pin with a name.
func tableAfterOutage(t testing.TB) *Machine {
	m := New()
	apply(m, schema.UseFormat{Format: schema.FormatOutages}, schema.NodeJoin{Name: "n1", Nonce: [16]byte{1}},
		schema.Acquire{Owner: "ann", Locks: []string{"a"}, Extras: schema.Extras{Failover: 10_000}},
		schema.Renew{Owner: "ann", Fence: 1, Pin: schema.Pin{Turn: 2, Pinned: true}, PinnedBy: "sudo (pid 4711)"})
	m.Apply(schema.Entry{Now: 300, Proposals: []schema.Proposal{
		{Ask: schema.Ask{Node: 1, Seq: 1}, Command: schema.NodeReturned{}},
		{Ask: schema.Ask{Node: 1, Seq: 2}, Command: schema.Acquire{Owner: "bob", Locks: []string{"a"}, Block: true}},
	}})
	mustCheck(t, m)
	return m
}

func TestReturnsAndPinsSurviveASnapshot(t *testing.T) {
	m, err := restoreFlawless(encode(t, tableAfterOutage(t)))
	if err != nil {
		t.Fatal(err)
	}
	if n, w, by := m.Nodes()[0], m.Snapshot().Waits()[0], m.Hold(1).PinnedBy(); n.Returned != 300 || w.Returned != 300 || by != "sudo (pid 4711)" {
		t.Errorf("got %+v, %+v and a pin by %q", n, w, by)
	}
}

func TestCheckFindsImpossibleReturnsAndPins(t *testing.T) {
	for name, damage := range map[string]func(*Machine){
		"node from the future":   func(m *Machine) { m.sessions[0].node.Returned++ },
		"waiter from the future": func(m *Machine) { m.Snapshot().Waits()[0].Returned++ },
		"earlier format":         func(m *Machine) { m.format = schema.FormatNotice },
	} {
		m := tableAfterOutage(t)
		damage(m)
		_, err := restoreFlawless(encode(t, m))
		if !errors.Is(err, wire.ErrCorrupt) || !strings.Contains(err.Error(), "I23") {
			t.Errorf("%s: got %v, want a violation of I23", name, err)
		}
	}
}

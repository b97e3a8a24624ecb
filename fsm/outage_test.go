package fsm

import (
	"errors"
	"reflect"
	"strings"
	"testing"
)

// tableAfterOutage returns a table with a node and a waiter that have returned, and a pin with a name.
func tableAfterOutage(t testing.TB) *Machine {
	m := New()
	apply(m, UseFormat{Format: FormatOutages}, NodeJoin{Name: "n1", Nonce: [16]byte{1}},
		Acquire{Owner: "ann", Locks: []string{"a"}, Extras: Extras{Failover: 10_000}},
		Renew{Owner: "ann", Fence: 1, Pin: Pin{Turn: 2, Pinned: true}, PinnedBy: "sudo (pid 4711)"})
	m.Apply(Entry{Now: 300, Proposals: []Proposal{
		{Ask: Ask{1, 1}, Command: NodeReturned{}},
		{Ask: Ask{1, 2}, Command: Acquire{Owner: "bob", Locks: []string{"a"}, Block: true}},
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
		"earlier format":         func(m *Machine) { m.format = FormatNotice },
	} {
		m := tableAfterOutage(t)
		damage(m)
		_, err := restoreFlawless(encode(t, m))
		if !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), "I23") {
			t.Errorf("%s: got %v, want a violation of I23", name, err)
		}
	}
}

func TestFormat6GetsOnlyCommandsThatItKnows(t *testing.T) {
	pin, named := Pin{Turn: 1, Pinned: true}, Process{Boot: "b" + ByName}
	for _, c := range []struct{ sent, want Command }{
		{Renew{Pin: pin, PinnedBy: "sudo"}, Renew{Pin: pin}},
		{Acquire{Process: named, Returned: true}, Acquire{Process: named}},
		{sent: Forget{Wait: true}},
		{sent: NodeReturned{}},
		{sent: Reclaim{}},
	} {
		got, err := ForFormat(c.sent, FormatNotice)
		if !reflect.DeepEqual(got, c.want) || errors.Is(err, ErrFormat) != (c.want == nil) {
			t.Errorf("%+v: got %+v and %v, want %+v", c.sent, got, err, c.want)
		}
	}
}

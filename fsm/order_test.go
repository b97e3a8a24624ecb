package fsm

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math"
	"os"
	"strings"
	"testing"
)

// tableWithOrders returns a table with an order in every state.
func tableWithOrders(t testing.TB) *Machine {
	t.Helper()
	m := New()
	for i := range 3 {
		apply(m, NodeJoin{Name: fmt.Sprint("n", i+1), Nonce: [16]byte{byte(i + 1)}})
	}
	apply(m, Acquire{Owner: "ann", Locks: []string{"a"}})
	open := func(nonce byte, nodes ...string) {
		c := OrderOpen{
			Nonce: [16]byte{nonce}, By: "root@h", Action: "freeze", Spec: []byte("{}"), Nodes: nodes, AllNodes: len(nodes) == 0,
			Timeout: 50, Fence: 1, ReleaseLock: nonce == 9,
		}
		if r := apply(m, c).Results[0]; r.Code != Done {
			t.Fatalf("got %+v, want done", r)
		}
	}
	open(1)
	open(2, "n1", "n2")
	open(3, "n1")
	open(4, "n2", "n3")
	open(5, "n1")
	for _, c := range []Command{
		OrderReport{Order: 1, Node: 1, State: PartReady},
		OrderReport{Order: 2, Node: 1, State: PartReady},
		OrderReport{Order: 2, Node: 2, State: PartReady},
		OrderReport{Order: 2, Node: 2, State: PartFrozen, Text: "3 processes", Took: 5},
		OrderReport{Order: 3, Node: 1, State: PartReady},
		OrderReport{Order: 3, Node: 1, State: PartFrozen},
		OrderReport{Order: 4, Node: 2, State: PartFailed, Text: "no"},
		OrderReport{Order: 5, Node: 1, State: PartReady},
		OrderReport{Order: 5, Node: 1, State: PartThawed, Cause: ThawQuorum},
	} {
		m.Apply(Entry{Now: m.Now() + 1, Proposals: []Proposal{{Command: c}}})
	}
	mustCheck(t, m)
	for i, want := range []OrderState{OrderPreparing, OrderFreezing, OrderFrozen, OrderThawing, OrderClosed} {
		if o := m.Order(OrderID(i + 1)); o == nil || o.State != want {
			t.Fatalf("got order %d as %+v, want state %v", i+1, o, want)
		}
	}
	return m
}

func fullOrderEvent(t testing.TB) Event {
	o := tableWithOrders(t).Order(2)
	return Event{Kind: EventOrderFreezing, By: o.By, At: 7, Order: o.For(2)}
}

// TestCheckFindsDamagedOrders damages one part of the orders at a time. Check must find it.
func TestCheckFindsDamagedOrders(t *testing.T) {
	edit := func(id OrderID, f func(o *Order)) func(m *Machine) {
		return func(m *Machine) {
			o := m.Order(id)
			for i, p := range o.Parts {
				changed := *p
				o.Parts[i] = &changed
			}
			f(o)
		}
	}
	for name, tc := range map[string]struct {
		want   string
		damage func(m *Machine)
	}{
		"two orders with one id":    {"I14", edit(2, func(o *Order) { o.ID = 1 })},
		"an id above the last one":  {"I14", func(m *Machine) { m.orders.last = 4 }},
		"two orders with one nonce": {"I14", edit(5, func(o *Order) { o.Nonce[0] = 1 })},
		"closed among open":         {"I14", edit(4, func(o *Order) { o.State = OrderClosed })},
		"open among closed":         {"I14", edit(5, func(o *Order) { o.State = OrderThawing })},
		"no user":                   {"I14", edit(1, func(o *Order) { o.By = "" })},
		"too many closed orders": {"I14", func(m *Machine) {
			for range MaxClosed {
				m.orders.closed = append(m.orders.closed, m.orders.closed[0])
			}
		}},
		"no parts":                       {"I15", edit(1, func(o *Order) { o.Parts = nil })},
		"ended without a reason":         {"I15", edit(4, func(o *Order) { o.Reason = OrderOpenStill })},
		"a reason, but not ended":        {"I15", edit(3, func(o *Order) { o.Reason = OrderThawed })},
		"all ready, but still preparing": {"I15", edit(1, func(o *Order) { o.Parts[1].State, o.Parts[2].State = PartReady, PartReady })},
		"freezing before all are ready":  {"I15", edit(2, func(o *Order) { o.Parts[0].State = PartPreparing })},
		"frozen, but one node is not":    {"I15", edit(3, func(o *Order) { o.Parts[0].State = PartReady })},
		"all thawed, but not closed":     {"I15", edit(4, func(o *Order) { o.Parts[1].State, o.Parts[1].Cause = PartThawed, ThawAsked })},
		"closed with a frozen node":      {"I15", edit(5, func(o *Order) { o.Parts[0].State, o.Parts[0].Cause = PartFrozen, ThawNone })},
		"two parts of a node":            {"I15", edit(1, func(o *Order) { o.Parts[2].Node = 1 })},
		"thawed without a cause":         {"I15", edit(5, func(o *Order) { o.Parts[0].Cause = ThawNone })},
		"a node that is gone":            {"I16", edit(1, func(o *Order) { o.Parts[1].Node = 77 })},
		"a disconnected node":            {"I16", func(m *Machine) { m.session(3).node.Away = true }},
		"a hold that has ended":          {"I16", edit(1, func(o *Order) { o.Fence = 77 })},
		"a requester that is gone":       {"I16", edit(1, func(o *Order) { o.Requester = 77 })},
		"past its deadline":              {"I17", func(m *Machine) { m.now += 100 }},
		"ended in the future":            {"I17", edit(4, func(o *Order) { o.Ended = 100 })},
	} {
		t.Run(name, func(t *testing.T) {
			m := tableWithOrders(t)
			tc.damage(m)
			if err := m.Check(); err == nil || !strings.HasPrefix(err.Error(), tc.want) {
				t.Errorf("got %v, want %s", err, tc.want)
			}
		})
	}
}

// TestOrdersAreBounded opens as many orders as the table allows, and the next one is refused.
// Then it closes more orders than the table remembers, and the table drops the oldest. An
// earlier snapshot does not change.
func TestOrdersAreBounded(t *testing.T) {
	m := tableWithOrders(t)
	before := m.Snapshot()
	var was bytes.Buffer
	keep := func(b []byte) error { was.Write(b); return nil }
	if err := before.Encode(keep); err != nil {
		t.Fatal(err)
	}
	next := func(i int) Result {
		return apply(m, OrderOpen{Nonce: [16]byte{1, byte(i), byte(i >> 8)}, By: "b", Action: "a", AllNodes: true}).Results[0]
	}
	open, _ := m.Orders()
	for i := len(open); i < MaxOpenOrders; i++ {
		if r := next(i); r.Code != Done {
			t.Fatalf("got %+v, want done", r)
		}
	}
	if r := next(1000); r.Code != Refused || !strings.Contains(r.Reason, "64 orders are already open") {
		t.Errorf("got %+v, want refused", r)
	}
	for i := range 3 {
		apply(m, NodeGone{Node: Incarnation(i + 1)})
	}
	mustCheck(t, m)
	apply(m, NodeJoin{Name: "n1", Nonce: [16]byte{7}})
	for i := range MaxClosed {
		id := next(2000 + i).Order
		apply(m, OrderReport{Order: id, Node: 4, State: PartFailed, Text: "no"})
	}
	mustCheck(t, m)
	open, closed := m.Orders()
	if len(open) != 0 || len(closed) != MaxClosed || closed[0].Parts[0].Node != 4 {
		t.Errorf("got %d open and %d closed orders, want 0 and %d", len(open), len(closed), MaxClosed)
	}
	var is bytes.Buffer
	keep = func(b []byte) error { is.Write(b); return nil }
	if err := before.Encode(keep); err != nil || !bytes.Equal(was.Bytes(), is.Bytes()) {
		t.Errorf("the earlier snapshot has changed, or cannot be encoded: %v", err)
	}
}

// TestRestoredTableContinuesOrders restores tables with orders, with and without other optional
// parts in the snapshot. The restored table then behaves like the original.
func TestRestoredTableContinuesOrders(t *testing.T) {
	for name, before := range map[string][]Command{
		"alone":                 nil,
		"with a removed server": {RemoveServer{ID: "x"}},
		"with all parts":        {NodeJoin{Name: "n9", Nonce: [16]byte{99}}, NodesAway{Nodes: []Incarnation{4}}, RemoveServer{ID: "x"}},
	} {
		t.Run(name, func(t *testing.T) {
			m := tableWithOrders(t)
			for _, c := range before {
				apply(m, c)
			}
			restored, err := restoreFlawless(encode(t, m))
			if err != nil {
				t.Fatal(err)
			}
			for _, c := range []Command{
				OrderReport{Order: 2, Node: 1, State: PartFrozen},
				OrderEnd{Order: 2, By: "b", Reason: OrderThawed},
				OrderOpen{Nonce: [16]byte{5}, By: "b", Action: "a", AllNodes: true},
				NodeGone{Node: 2},
			} {
				apply(m, c)
				apply(restored, c)
				mustCheck(t, restored)
				if m.Digest() != restored.Digest() {
					t.Errorf("after %T, the tables differ", c)
				}
			}
		})
	}
}

// TestOldSnapshotCanBeRead restores a snapshot from before the first release with orders.
func TestOldSnapshotCanBeRead(t *testing.T) {
	b, err := os.ReadFile("testdata/golden.txt")
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(b), "\nsnapshot\n\t")
	line, _, _ := strings.Cut(rest, "\n")
	old, err := hex.DecodeString(line)
	if err != nil || len(old) == 0 {
		t.Fatal(err)
	}
	m, err := restoreFlawless(old)
	if err != nil {
		t.Fatal(err)
	}
	if open, closed := m.Orders(); len(open)+len(closed) > 0 {
		t.Error("the old snapshot has orders, want none")
	}
	if r := apply(m, OrderOpen{Nonce: [16]byte{1}, By: "b", Action: "a", AllNodes: true}).Results[0]; r.Order != 1 {
		t.Errorf("open an order: got %+v, want order 1", r)
	}
}

// TestRestoreRefusesBadOrders restores snapshots with bad orders, such as a count that would
// need too much memory. Each one is refused.
func TestRestoreRefusesBadOrders(t *testing.T) {
	good := encode(t, tableWithOrders(t))
	body := good[:len(good)-4]
	empty := encode(t, New())
	none := binary.AppendUvarint(append(bytes.Clone(empty[:len(empty)-4]), 0, 0), 0)
	for name, b := range map[string][]byte{
		"cut short":                           seal(body[:len(body)-1]),
		"a part for orders without any order": seal(none),
		"a count larger than the data":        seal(append(none[:len(none)-1], 9, 0xff, 0xff, 3)),
	} {
		if _, err := restoreFlawless(b); err == nil {
			t.Errorf("%s: restored, want an error", name)
		} else {
			wantDecodeError(t, err)
		}
	}
}

// TestOrderTimesAreBounded gives orders very long times. The longest valid time is accepted.
// Longer times are refused, because they could overflow when they are converted to another
// unit.
func TestOrderTimesAreBounded(t *testing.T) {
	for _, c := range []Command{
		OrderOpen{Nonce: [16]byte{1}, By: "b", Action: "a", AllNodes: true, Timeout: MaxOrderTimeout},
		OrderReport{Order: 1, Node: 1, State: PartFrozen, Took: MaxOrderTimeout},
	} {
		if _, rest, err := DecodeProposal(AppendProposal(nil, Proposal{Command: c})); err != nil || len(rest) > 0 || Validate(c) != nil {
			t.Errorf("%+v: got %v when decoded and %v when validated, want no error", c, err, Validate(c))
		}
	}
	for _, over := range []Millis{MaxOrderTimeout + 1, math.MaxInt64 / 1_000_000, math.MaxInt64, math.MaxUint64} {
		for _, c := range []Command{
			OrderOpen{Nonce: [16]byte{1}, By: "b", Action: "a", AllNodes: true, Timeout: over},
			OrderOpen{Nonce: [16]byte{1}, By: "b", Action: "a", AllNodes: true, Within: over},
			OrderReport{Order: 1, Node: 1, State: PartFrozen, Took: over},
		} {
			if err := Validate(c); err == nil || !strings.Contains(err.Error(), "at most 365 days") {
				t.Errorf("%+v: got %v, want at most 365 days", c, err)
			}
			if _, _, err := DecodeProposal(AppendProposal(nil, Proposal{Command: c})); err == nil {
				t.Errorf("%+v: decoded, want an error", c)
			}
		}
	}
}

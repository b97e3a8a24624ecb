package fsm

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

// tableWithOrders returns a table with an order in every state.
func tableWithOrders(t testing.TB) *Machine {
	t.Helper()
	m := New()
	for i := range 3 {
		apply(m, schema.NodeJoin{Name: fmt.Sprint("n", i+1), Nonce: [16]byte{byte(i + 1)}})
	}
	apply(m, schema.Acquire{Owner: "ann", Locks: []string{"a"}})
	open := func(nonce byte, nodes ...string) {
		c := schema.OrderOpen{
			Nonce: [16]byte{nonce}, By: "root@h", Action: "freeze", Spec: []byte("{}"), Nodes: nodes, AllNodes: len(nodes) == 0,
			Timeout: 50, Fence: 1, ReleaseLock: nonce == 9,
		}
		if r := apply(m, c).Results[0]; r.Code != schema.Done {
			t.Fatalf("got %+v, want done", r)
		}
	}
	open(1)
	open(2, "n1", "n2")
	open(3, "n1")
	open(4, "n2", "n3")
	open(5, "n1")
	for _, c := range []schema.Command{
		schema.OrderReport{Order: 1, Node: 1, State: schema.PartReady},
		schema.OrderReport{Order: 2, Node: 1, State: schema.PartReady},
		schema.OrderReport{Order: 2, Node: 2, State: schema.PartReady},
		schema.OrderReport{Order: 2, Node: 2, State: schema.PartFrozen, Text: "3 processes", Took: 5},
		schema.OrderReport{Order: 3, Node: 1, State: schema.PartReady},
		schema.OrderReport{Order: 3, Node: 1, State: schema.PartFrozen},
		schema.OrderReport{Order: 4, Node: 2, State: schema.PartFailed, Text: "no"},
		schema.OrderReport{Order: 5, Node: 1, State: schema.PartReady},
		schema.OrderReport{Order: 5, Node: 1, State: schema.PartThawed, Cause: schema.ThawQuorum},
	} {
		m.Apply(schema.Entry{Now: m.Now() + 1, Proposals: []schema.Proposal{{Command: c}}})
	}
	mustCheck(t, m)
	for i, want := range []schema.OrderState{schema.OrderPreparing, schema.OrderFreezing, schema.OrderFrozen, schema.OrderThawing, schema.OrderClosed} {
		if o := m.Order(schema.OrderID(i + 1)); o == nil || o.State != want {
			t.Fatalf("got order %d as %+v, want state %v", i+1, o, want)
		}
	}
	return m
}

func fullOrderEvent(t testing.TB) schema.Event {
	o := tableWithOrders(t).Order(2)
	return schema.Event{Kind: schema.EventOrderFreezing, By: o.By, At: 7, Order: o.For(2)}
}

// TestCheckFindsDamagedOrders damages one part of the orders at a time. Check must find it.
func TestCheckFindsDamagedOrders(t *testing.T) {
	edit := func(id schema.OrderID, f func(o *schema.Order)) func(m *Machine) {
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
		"two orders with one id":    {"I14", edit(2, func(o *schema.Order) { o.ID = 1 })},
		"an id above the last one":  {"I14", func(m *Machine) { m.orders.Last = 4 }},
		"two orders with one nonce": {"I14", edit(5, func(o *schema.Order) { o.Nonce[0] = 1 })},
		"closed among open":         {"I14", edit(4, func(o *schema.Order) { o.State = schema.OrderClosed })},
		"open among closed":         {"I14", edit(5, func(o *schema.Order) { o.State = schema.OrderThawing })},
		"no user":                   {"I14", edit(1, func(o *schema.Order) { o.By = "" })},
		"too many closed orders": {"I14", func(m *Machine) {
			for range schema.MaxClosed {
				m.orders.Closed = append(m.orders.Closed, m.orders.Closed[0])
			}
		}},
		"no parts":                       {"I15", edit(1, func(o *schema.Order) { o.Parts = nil })},
		"ended without a reason":         {"I15", edit(4, func(o *schema.Order) { o.Reason = schema.OrderOpenStill })},
		"a reason, but not ended":        {"I15", edit(3, func(o *schema.Order) { o.Reason = schema.OrderThawed })},
		"all ready, but still preparing": {"I15", edit(1, func(o *schema.Order) { o.Parts[1].State, o.Parts[2].State = schema.PartReady, schema.PartReady })},
		"freezing before all are ready":  {"I15", edit(2, func(o *schema.Order) { o.Parts[0].State = schema.PartPreparing })},
		"frozen, but one node is not":    {"I15", edit(3, func(o *schema.Order) { o.Parts[0].State = schema.PartReady })},
		"all thawed, but not closed":     {"I15", edit(4, func(o *schema.Order) { o.Parts[1].State, o.Parts[1].Cause = schema.PartThawed, schema.ThawAsked })},
		"closed with a frozen node":      {"I15", edit(5, func(o *schema.Order) { o.Parts[0].State, o.Parts[0].Cause = schema.PartFrozen, schema.ThawNone })},
		"two parts of a node":            {"I15", edit(1, func(o *schema.Order) { o.Parts[2].Node = 1 })},
		"thawed without a cause":         {"I15", edit(5, func(o *schema.Order) { o.Parts[0].Cause = schema.ThawNone })},
		"a node that is gone":            {"I16", edit(1, func(o *schema.Order) { o.Parts[1].Node = 77 })},
		"a disconnected node":            {"I16", func(m *Machine) { m.session(3).node.Away = true }},
		"a hold that has ended":          {"I16", edit(1, func(o *schema.Order) { o.Fence = 77 })},
		"a requester that is gone":       {"I16", edit(1, func(o *schema.Order) { o.Requester = 77 })},
		"past its deadline":              {"I17", func(m *Machine) { m.now += 100 }},
		"ended in the future":            {"I17", edit(4, func(o *schema.Order) { o.Ended = 100 })},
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
	next := func(i int) schema.Result {
		return apply(m, schema.OrderOpen{Nonce: [16]byte{1, byte(i), byte(i >> 8)}, By: "b", Action: "a", AllNodes: true}).Results[0]
	}
	open, _ := m.Orders()
	for i := len(open); i < schema.MaxOpenOrders; i++ {
		if r := next(i); r.Code != schema.Done {
			t.Fatalf("got %+v, want done", r)
		}
	}
	if r := next(1000); r.Code != schema.Refused || !strings.Contains(r.Reason, "64 orders are already open") {
		t.Errorf("got %+v, want refused", r)
	}
	for i := range 3 {
		apply(m, schema.NodeGone{Node: schema.Incarnation(i + 1)})
	}
	mustCheck(t, m)
	apply(m, schema.NodeJoin{Name: "n1", Nonce: [16]byte{7}})
	for i := range schema.MaxClosed {
		id := next(2000 + i).Order
		apply(m, schema.OrderReport{Order: id, Node: 4, State: schema.PartFailed, Text: "no"})
	}
	mustCheck(t, m)
	open, closed := m.Orders()
	if len(open) != 0 || len(closed) != schema.MaxClosed || closed[0].Parts[0].Node != 4 {
		t.Errorf("got %d open and %d closed orders, want 0 and %d", len(open), len(closed), schema.MaxClosed)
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
	for name, before := range map[string][]schema.Command{
		"alone":                 nil,
		"with a removed server": {schema.RemoveServer{ID: "x"}},
		"with all parts":        {schema.NodeJoin{Name: "n9", Nonce: [16]byte{99}}, schema.NodesAway{Nodes: []schema.Incarnation{4}}, schema.RemoveServer{ID: "x"}},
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
			for _, c := range []schema.Command{
				schema.OrderReport{Order: 2, Node: 1, State: schema.PartFrozen},
				schema.OrderEnd{Order: 2, By: "b", Reason: schema.OrderThawed},
				schema.OrderOpen{Nonce: [16]byte{5}, By: "b", Action: "a", AllNodes: true},
				schema.NodeGone{Node: 2},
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
	if r := apply(m, schema.OrderOpen{Nonce: [16]byte{1}, By: "b", Action: "a", AllNodes: true}).Results[0]; r.Order != 1 {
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

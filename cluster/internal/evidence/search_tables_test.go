package evidence

import (
	"fmt"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// tables numbers the states of the real table for the search, and remembers what each operation makes of them.
type tables struct {
	t       *testing.T
	first   tableID
	all     []table
	ids     map[string]tableID // by snapshot
	shapes  map[string]tableID
	results map[operation]outcome

	nodes [3]schema.Incarnation // through which each host asks
	fence schema.Fence
}

type tableID int32

type table struct {
	snapshot string
	shape    tableID // the first table with the same shapeOf
}

type operationKind int8

const (
	opTick     operationKind = iota
	opRenew                  // flag: with a pin
	opAcquire                // flag: after an outage
	opWithdraw               // undoes the request with the number ask
	opNodeReturned
	opLinks    // flag: the agent is connected
	opElect    // likewise
	opWatchers // flag: the node of the holder's host is connected
)

type operation struct {
	from     tableID
	now      seconds
	kind     operationKind
	flag     bool
	seq, ask uint8
	host     int
}

type outcome struct {
	table                   tableID
	late, deskCalled, moved bool
}

var holderProcess = schema.Process{Host: "holder", Boot: "1", PID: 7}

func newTables(t *testing.T) *tables {
	ts := &tables{t: t, ids: make(map[string]tableID), shapes: make(map[string]tableID), results: make(map[operation]outcome)}
	m := fsm.New()
	apply := func(c schema.Command) schema.Result {
		return m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: c}}}).Results[0]
	}
	apply(schema.UseFormat{Format: schema.LatestFormat})
	ts.nodes[agentWaiter] = apply(schema.NodeJoin{Name: "agent", Nonce: [16]byte{1}}).Node
	ts.nodes[deskWaiter] = apply(schema.NodeJoin{Name: "server", Nonce: [16]byte{2}}).Node
	a := schema.Acquire{Owner: actorNames[holderHost], Locks: []string{"x"}, Autounlock: true, Process: holderProcess}
	a.Failover = schema.Millis(searchTimes.Failover.Milliseconds())
	ts.fence = apply(a).Fence
	ts.first = ts.intern(m)
	return ts
}

func (ts *tables) intern(m *fsm.Machine) tableID {
	var b []byte
	_ = m.Snapshot().Encode(func(part []byte) error { b = append(b, part...); return nil })
	id, known := ts.ids[string(b)]
	if known {
		return id
	}
	id, shape := tableID(len(ts.all)), ts.shapeOf(m)
	if _, known := ts.shapes[shape]; !known {
		ts.shapes[shape] = id
	}
	ts.all = append(ts.all, table{string(b), ts.shapes[shape]})
	ts.ids[ts.all[id].snapshot] = id
	return id
}

// shapeOf describes what the rules of failover read, with ages instead of times.
func (ts *tables) shapeOf(m *fsm.Machine) string {
	h := m.Hold(ts.fence)
	if h == nil {
		return ""
	}
	age := func(t schema.Millis) schema.Millis { return min(m.Now()-t, h.Failover+1) }
	returned := func(t schema.Millis) schema.Millis {
		if t <= h.Renewed {
			return h.Failover + 1
		}
		return age(t)
	}
	shape := []any{h.Contact, h.Pin, age(h.Renewed), max(h.Due(), m.Now()) - m.Now()}
	for _, w := range m.Snapshot().Waits() {
		shape = append(shape, w.Request.Owner, returned(w.Returned), w.Called != 0 && age(w.Called) < schema.RollCallTime)
	}
	for _, node := range m.Nodes() {
		shape = append(shape, node.Away, returned(node.Returned))
	}
	return fmt.Sprintln(shape...)
}

func (ts *tables) apply(op operation) outcome {
	out, known := ts.results[op]
	if known {
		return out
	}
	m, err := fsm.Restore([]byte(ts.all[op.from].snapshot)) // it checks all invariants too
	if err != nil {
		ts.t.Fatal(err)
	}
	// A deadline of the table has passed a millisecond after its time, and the leader's tick comes then.
	now := schema.Millis(duration(op.now).Milliseconds()) + 2*schema.Millis(op.now)
	var ask schema.Ask
	if op.seq != 0 {
		ask = schema.Ask{Node: ts.nodes[op.host], Seq: uint64(op.seq)}
	}
	ts.commands(op, m, func(c schema.Command) {
		applied := m.Apply(schema.Entry{Now: now, Proposals: []schema.Proposal{{Ask: ask, Command: c}}})
		if r := applied.Results[0]; r.Code == schema.Refused || r.Code == schema.NotHeld && op.kind == opRenew {
			ts.t.Fatalf("%+v: %v %s", c, r.Code, r.Reason)
		}
		for _, e := range applied.Events {
			out.late = out.late || e.Kind == schema.EventLate
			out.deskCalled = out.deskCalled || e.Kind == schema.EventRollCall && e.Owner == actorNames[deskWaiter]
		}
	})
	out.table, out.moved = ts.intern(m), m.Hold(ts.fence) == nil
	ts.results[op] = out
	return out
}

func (ts *tables) commands(op operation, m *fsm.Machine, propose func(schema.Command)) {
	// The events of the search need none of a leader's memory, so each gets a new leader.
	leader := New(Config{View: func(f func(*fsm.View)) { f(&m.View) }, NodeGrace: time.Hour}, time.Time{})
	step := func(e Event) {
		for _, c := range leader.Step(time.Time{}, e).Commands {
			propose(c)
		}
	}
	links := Links{Nodes: map[schema.Incarnation]Link{ts.nodes[agentWaiter]: {Connected: op.flag}, ts.nodes[deskWaiter]: {Connected: true}}}
	switch op.kind {
	case opTick:
		propose(schema.Tick{})
	case opRenew:
		c := schema.Renew{Owner: actorNames[holderHost], Fence: ts.fence}
		if op.flag {
			c.Pin = schema.Pin{Turn: 1, Pinned: true}
		}
		propose(c)
	case opAcquire:
		propose(schema.Acquire{Owner: actorNames[op.host], Locks: []string{"x"}, Block: true, Returned: op.flag})
	case opWithdraw:
		propose(schema.Withdraw{Ask: schema.Ask{Node: ts.nodes[op.host], Seq: uint64(op.ask)}})
	case opNodeReturned:
		propose(schema.NodeReturned{})
	case opElect:
		step(TermBegan{})
		step(links)
	case opLinks:
		step(links)
	case opWatchers:
		var nodes Watchers
		if op.flag {
			nodes = append(nodes, liveness.Place{Boot: holderProcess.Boot})
		}
		step(nodes)
	}
}

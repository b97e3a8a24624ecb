package fsm

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

// A node asks for the status after each release of a burst, whose calls all have one owner.
func TestStatusDoesNotCollectTheOwnersWaiters(t *testing.T) {
	m := New()
	node := m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: schema.NodeJoin{Name: "n1", Nonce: [16]byte{1}}}}}).Results[0].Node
	locks := []string{"pool"}
	allocations := func(from, to uint64) float64 {
		for seq := from; seq <= to; seq++ {
			call := schema.Acquire{Owner: "ann", ID: schema.RequestID{byte(seq), byte(seq >> 8)}, Locks: locks, Block: true}
			m.Apply(schema.Entry{Proposals: []schema.Proposal{{Ask: schema.Ask{Node: node, Seq: seq}, Floor: seq, Command: call}}})
		}
		if code := m.Status("ann", locks).Code; code != schema.Granted || m.QueueLen("pool") != int(to)-1 {
			t.Fatalf("got %v with %d waiters", code, m.QueueLen("pool"))
		}
		return testing.AllocsPerRun(10, func() { m.Status("ann", locks) })
	}
	few, many := allocations(1, 20), allocations(21, 2000)
	if many > few {
		t.Errorf("the status takes %v allocations beside 20 calls, and %v beside 2,000", few, many)
	}
}

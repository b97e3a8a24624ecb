package fsm

import (
	"encoding/binary"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func turnID(i int) (id schema.RequestID) {
	binary.BigEndian.PutUint32(id[:], uint32(i)+1)
	return id
}

// TestTurnsAreBounded sends numbered requests from more claimants than the table can remember.
// The table forgets the claimants that have been silent for longest.
func TestTurnsAreBounded(t *testing.T) {
	m := New()
	ask := func(i int, turn uint64) schema.Code {
		return m.Apply(schema.Entry{Now: m.Now() + 1, Proposals: []schema.Proposal{{Command: schema.Acquire{
			Owner: "ann", ID: turnID(i), Turn: turn, Locks: []string{"a"},
		}}}}).Results[0].Code
	}
	ask(-1, 0) // holds the lock, so all others get Busy
	const beyond = 100
	for i := range maxTurns + beyond {
		ask(i, 2)
		if i%10 == 0 {
			ask(0, uint64(i)+3) // keeps asking, so it is not dropped
		}
	}
	mustCheck(t, m)
	if n := len(m.turns.live); n != maxTurns {
		t.Errorf("got %d turns, want %d", n, maxTurns)
	}
	for _, tc := range []struct {
		i    int
		turn uint64
		want schema.Code
	}{
		{0, 2, schema.Superseded},
		{beyond / 2, 1, schema.Busy},
		{maxTurns, 1, schema.Superseded},
		{maxTurns + beyond - 1, 1, schema.Superseded},
	} {
		if got := ask(tc.i, tc.turn); got != tc.want {
			t.Errorf("claimant %d, turn %d: got %v, want %v", tc.i, tc.turn, got, tc.want)
		}
	}
}

// TestTurnsOfOneClientStayBounded has two claimants send many requests. The list of turns does
// not grow with the requests.
func TestTurnsOfOneClientStayBounded(t *testing.T) {
	m := New()
	for i := range 100_000 {
		m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: schema.Acquire{Owner: "ann", ID: turnID(i % 2), Turn: uint64(i) + 2, Locks: []string{"a"}}}}})
	}
	mustCheck(t, m)
	if n := len(m.turns.list); n > 100 || len(m.turns.live) != 2 {
		t.Errorf("got %d entries for %d claimants, want at most 100 for 2", n, len(m.turns.live))
	}
}

// TestRestoredTableRemembersTurns restores a table with turns. The restored table remembers and
// drops the same turns as the original.
func TestRestoredTableRemembersTurns(t *testing.T) {
	m := New()
	acquire := func(now schema.Millis, i int, turn uint64) schema.Entry {
		return schema.Entry{Now: now, Proposals: []schema.Proposal{{Command: schema.Acquire{Owner: "ann", ID: turnID(i), Turn: turn, Locks: []string{"a"}, Block: true}}}}
	}
	for i := range 200 {
		m.Apply(acquire(schema.Millis(i), i%70, uint64(i)+2))
	}
	m.Apply(schema.Entry{Now: 300, Proposals: []schema.Proposal{{Command: schema.Release{Owner: "ann", ID: turnID(99), Locks: []string{"a"}}}}})
	restored, err := restoreFlawless(encode(t, m))
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range []schema.Entry{
		acquire(400, 99, 7), acquire(400, 69, 3), acquire(400, 69, 1000), acquire(400, 0, 1),
		acquire(turnSpan+150, 1, 2), acquire(turnSpan+150, 30, 2), acquire(turnSpan+299, 99, 1), acquire(turnSpan+300, 99, 1),
	} {
		if a, b := m.Apply(e).Results[0].Code, restored.Apply(e).Results[0].Code; a != b {
			t.Errorf("%+v: got %v from the original, and %v from the restored table", e, a, b)
		}
		mustCheck(t, restored)
		if m.Digest() != restored.Digest() {
			t.Errorf("%+v: the tables differ", e)
		}
	}
}

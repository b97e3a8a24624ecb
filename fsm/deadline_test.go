package fsm

import (
	"math/rand"
	"slices"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

// TestHeapsAreSorted compares the two heaps of this package, deadlines and candidates, with
// sorted slices. The heaps are large enough to reach every branch of the code.
func TestHeapsAreSorted(t *testing.T) {
	r := rand.New(rand.NewSource(1))
	var d heap[timer]
	var all []*claim
	at := map[*claim]schema.Millis{}
	for i := range 3000 {
		if len(all) > 0 && r.Intn(3) == 0 {
			j := r.Intn(len(all))
			d.remove(int(all[j].timer))
			all = slices.Delete(all, j, j+1)
		} else {
			c := &claim{hold: &schema.Hold{Fence: schema.Fence(i)}}
			at[c] = schema.Millis(r.Intn(500))
			d.push(c.timerAt(at[c]))
			all = append(all, c)
		}
		for j := range d {
			if int(d[j].claim.timer) != j || j > 0 && d[j].before(d[d.parent(j)]) {
				t.Fatalf("step %d: element %d is in the wrong place", i, j)
			}
		}
	}
	slices.SortFunc(all, func(a, b *claim) int {
		if at[a] != at[b] {
			return int(at[a]) - int(at[b])
		}
		return int(a.hold.Fence) - int(b.hold.Fence)
	})
	for _, want := range all {
		when, c := d[0].at, d[0].claim
		if c != want || when != at[want] {
			t.Fatalf("got fence %d at %d, want %d at %d", c.hold.Fence, when, want.hold.Fence, at[want])
		}
		d.remove(int(c.timer))
	}
	if len(d) != 0 {
		t.Errorf("got %d deadlines at the end, want none", len(d))
	}

	var q heap[candidate]
	var queueNumbers, got []schema.QueueNumber
	for range 1000 {
		n := schema.QueueNumber(r.Intn(700))
		queueNumbers = append(queueNumbers, n)
		q.push(candidate{rank: schema.Rank{QueueNumber: n}})
	}
	for len(q) > 0 {
		got = append(got, q.remove(0).rank.QueueNumber)
	}
	slices.Sort(queueNumbers)
	if !slices.Equal(got, queueNumbers) {
		t.Error("the candidates are not sorted by queue number")
	}
}

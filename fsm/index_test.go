package fsm

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

// Few keys make long runs of used slots, which also wrap around the end of the table.
func TestIndexBehavesLikeAMap(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for _, keys := range []int{1, 3, 8, 18, 75, 1200} {
		x, want := newIndex(func(v *int) int { return *v }), map[int]*int{}
		for range 30_000 {
			key := rng.IntN(keys)
			if rng.IntN(3) == 0 {
				x.delete(key)
				delete(want, key)
			} else {
				want[key] = new(key)
				x.put(key, want[key])
			}
			other := rng.IntN(keys)
			if x.get(key) != want[key] || x.get(other) != want[other] || x.n != len(want) {
				t.Fatalf("%d keys: after a change of %d, the index differs there, at %d or in its size", keys, key, other)
			}
		}
		all := slices.Collect(x.unordered())
		if len(all) != len(want) || slices.ContainsFunc(all, func(v *int) bool { return want[*v] != v }) {
			t.Errorf("%d keys: the index lists %d values, want the %d of the map", keys, len(all), len(want))
		}
	}
}

// lockersh promises a status for each job. That flag must not cost each hold a Detail.
func TestHoldsShareDetailsThatAreOnlyFlags(t *testing.T) {
	m := New()
	apply(m, schema.UseFormat{Format: schema.LatestFormat})
	for i, job := range []schema.Job{{Reports: true}, {Reports: true}, {Reports: true, Attended: true}, {Reports: true, Digest: 7}} {
		r := apply(m, schema.Acquire{Owner: "ann", Locks: []string{string(rune('a' + i))}, Job: job})
		if got := m.Hold(schema.Fence(i + 1)).Details().Job; got != job {
			t.Fatalf("%+v: the hold has the job %+v, want %+v", r, got, job)
		}
	}
	for _, m := range []*Machine{m, restored(t, m)} {
		if m.Hold(1).Detail != m.Hold(2).Detail {
			t.Error("two holds have equal details of their own")
		}
	}
}

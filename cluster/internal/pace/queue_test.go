package pace

import (
	"math/rand/v2"
	"slices"
	"testing"
)

func TestOnlyUrgentItemsPassAndOnlyInABacklog(t *testing.T) {
	const most, room = 40, 200
	type work struct {
		id, size int
		urgent   bool
	}
	sum := func(list []work) (size int) {
		for _, w := range list {
			size += w.size
		}
		return size
	}
	rng := rand.New(rand.NewPCG(1, 2))
	var q Queue[work]
	var waiting []work
	for round, id := 0, 0; round < 2000; round++ {
		arrivals := rng.IntN(most)
		if round == 500 {
			arrivals = 2 * keptItems
		}
		for range arrivals {
			id++
			w := work{id, 1 + rng.IntN(10), rng.IntN(8) == 0}
			q.Add(w, w.size, w.urgent)
			waiting = append(waiting, w)
		}
		batch := q.Take(nil, most, room)
		switch {
		case len(batch) > most || sum(batch) > room:
			t.Fatalf("the batch %v is too large", batch)
		case len(waiting) <= most && sum(waiting) <= room && !slices.Equal(batch, waiting):
			t.Fatalf("all of %v fit, but the batch is %v", waiting, batch)
		case len(waiting) > 0 && batch[0] != waiting[0]:
			t.Fatalf("the oldest item %v starves", waiting[0])
		}
		for n, w := range batch {
			i, urgent := slices.Index(waiting, w), slices.IndexFunc(waiting, func(w work) bool { return w.urgent })
			if i != 0 && i != urgent {
				t.Fatalf("%v has passed %d items", w, i)
			}
			if n >= most/2 && q.Len() > 0 && urgent >= 0 && i != urgent {
				t.Fatalf("%v waits behind %v", waiting[urgent], w)
			}
			waiting = slices.Delete(waiting, i, i+1)
		}
		if q.Len() != len(waiting) {
			t.Fatalf("the queue has %d items, want %d", q.Len(), len(waiting))
		}
	}
}

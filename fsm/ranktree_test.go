package fsm

import (
	"math/rand"
	"slices"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestRankTreeAgreesWithASortedList(t *testing.T) {
	rng := rand.New(rand.NewSource(1))
	var tree rankTree
	var list []ranked[*seat]
	for step := range 24_000 {
		r := schema.Rank{Since: int64(step/8 - rng.Intn(500)), QueueNumber: schema.QueueNumber(step)}
		growing := step/4000%3 == 0
		if len(list) == 0 || growing == (rng.Intn(5) > 0) {
			v := ranked[*seat]{r, new(seat)}
			list = slices.Insert(list, countBefore(list, r), v)
			tree.count(r, v.value, 1)
		} else {
			i := rng.Intn(len(list)) * rng.Intn(2)
			tree.count(list[i].rank, nil, -1)
			list = slices.Delete(list, i, i+1)
		}
		if len(list) < 2 {
			continue
		}
		i := rng.Intn(len(list) - 1)
		if tree.n != len(list) || tree.first() != list[0].value || tree.ahead(list[i].rank) != i || tree.after(list[i].rank) != list[i+1].value {
			t.Fatalf("step %d: the tree is wrong about entry %d of %d", step, i, len(list))
		}
	}
}

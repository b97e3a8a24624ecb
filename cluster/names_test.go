package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// TestRemoveByNameAfterARestart stops all three servers, and starts two of them again. The
// third one can still be removed by its name.
func TestRemoveByNameAfterARestart(t *testing.T) {
	testenv.Slow(t)
	f := newFarm(t, 3)
	f.leader()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	down := f.nodes[2]
	for _, n := range f.nodes {
		for names := map[string]string(nil); len(names) < 3; time.Sleep(5 * time.Millisecond) {
			var err error
			names, err = datadir.LoadNames(n.cfg.DataDir)
			must(t, err)
			must(t, ctx.Err())
		}
	}
	for _, n := range f.nodes {
		must(t, n.Close(ctx))
	}
	f.start(0)
	f.start(1)
	f.leaderOf(f.nodes[:2])
	gone, err := f.nodes[0].Remove(ctx, "n3", true)
	if err != nil || gone.ID != down.self.id || gone.Name != "n3" {
		t.Errorf("removed %+v, %v; want %s", gone, err, down.self.id)
	}
}

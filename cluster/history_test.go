package cluster

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestServerWithoutRecordsAsksTheOthers(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	f := newFarm(t, 2)
	for _, c := range []schema.Command{schema.Acquire{Owner: "amy", Locks: []string{"caf\xe9"}}, schema.Release{Owner: "amy", Locks: []string{"caf\xe9"}}} {
		_, err := f.leader().Submit(t.Context(), c)
		nodetest.Must(t, err)
	}
	awaitRecord := func(n *Node) {
		nodetest.Must(t, nodetest.WaitUntil("the history has just the hold", func() bool {
			var list []history.Record
			_, err := history.Source(n.History).Walk(t.Context(), history.Query{Lock: []byte("caf\xe9"), Stale: true},
				func(r *history.Record) bool { list = append(list, *r); return true }, nil)
			return err == nil && len(list) == 1 && list[0].Kind == history.Hold && list[0].Owner == "amy"
		}))
	}
	n, dir := f.nodes[0], filepath.Join(f.confs[0].DataDir, "history")
	awaitRecord(n)
	nodetest.Must(t, n.server.raft.Snapshot().Error())
	nodetest.Must(t, n.Close(t.Context()))
	nodetest.Must(t, nodetest.WaitUntil("the history is on disk", func() bool { return os.Rename(dir, dir+".lost") == nil }))
	awaitRecord(f.start(0))
}

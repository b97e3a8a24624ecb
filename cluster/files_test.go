package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// Each server loses other files. Every server must name all three, and the cluster must go on.
func TestServersWarnOfTheirLostFiles(t *testing.T) {
	f := newFarm(t, 3)
	f.leader()
	await := func(want int) {
		t.Helper()
		for _, n := range f.nodes {
			testwait.Within(t, time.Minute, "the warnings of "+n.Name(), func() error {
				s, err := n.Report(t.Context(), false)
				warnings := slices.DeleteFunc(slices.Clone(s.Problems), func(p api.Problem) bool {
					return p.Severity != api.Warning || !strings.Contains(p.Do, "lockctl snapshot save")
				})
				if err != nil || !s.Ready || len(warnings) != want {
					return fmt.Errorf("got %+v, %v; want %d that advise a backup", s.Problems, err, want)
				}
				return nil
			})
		}
	}
	testwait.Until(t, "every server has stored its cluster", func() bool {
		return !slices.ContainsFunc(f.nodes, func(n *Node) bool { return n.self.clusterID() == "" })
	})
	paths := []string{f.confs[0].DataDir, filepath.Join(f.confs[1].DataDir, raftstore.SegmentDir), filepath.Join(f.confs[2].DataDir, datadir.IdentityFile)}
	for _, path := range paths {
		if err := os.Rename(path, path+".away"); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(paths[2], []byte(`{"version":4,"id":"another"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	await(3)
	if res, err := f.leader().Submit(t.Context(), schema.Acquire{Owner: "amy", Locks: []string{"a"}}); err != nil || res.Code != schema.Granted {
		t.Errorf("got %+v, %v; want a grant", res, err)
	}
	for _, path := range []string{paths[1], paths[2]} {
		if err := os.Rename(path+".away", path); err != nil {
			t.Fatal(err)
		}
	}
	await(1)
}

package systest

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// These tests upgrade clusters whose format is below schema.OldestFormat.

// withOldClusters runs a test for the earliest and the latest of these formats. Each run gets three servers and an agent
// with a hold of the lock "kept", and the path of their lockerd.
func withOldClusters(t *testing.T, test func(t *testing.T, f *farm.Farm, old string)) {
	t.Parallel()
	for release, format := range map[string]uint64{firstRelease: 0, previousRelease: schema.OldestFormat - 1} { // the first release reports none
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			old := filepath.Join(programsOf(t, release), "lockerd")
			f := start(t, farm.Options{Binary: old, Servers: 3, Agents: 1})
			ready(t, f)
			awaitFormat(t, f, format)
			must(t, connect(t, f.Nodes[0].Client()).lock("ann", "kept", grantTime))
			test(t, f, old)
		})
	}
}

// restartAs stops a node, and starts another program with its options and data.
func restartAs(t *testing.T, n *farm.Node, program string) {
	t.Helper()
	n.Kill()
	n.SetBinary(program)
	must(t, n.Start())
}

// keptHold returns the hold of the lock "kept", as n has it.
func keptHold(t *testing.T, n *farm.Node) (found api.Hold) {
	t.Helper()
	testwait.Within(t, grantTime, "the hold at "+n.Name, func() error {
		locks, err := n.API().Locks(t.Context(), admin.LockQuery{})
		for _, h := range locks.Holds {
			if h.Lock == "kept" {
				found = h
				return nil
			}
		}
		return fmt.Errorf("got the holds %+v, %v", locks.Holds, err)
	})
	return found
}

func TestOldClusterIsUpgradedWithAMajorityOfItsServers(t *testing.T) {
	withOldClusters(t, func(t *testing.T, f *farm.Farm, old string) {
		before, late, agent := keptHold(t, f.Nodes[0]), f.Nodes[2], f.Nodes[3]
		for _, n := range f.Nodes[:3] {
			n.Kill()
		}
		for _, n := range f.Nodes[:2] { // the third server stays dead, and the agent stays old
			restartAs(t, n, lockerd)
		}
		testwait.Within(t, grantTime, "the new format", func() error {
			s, err := f.Nodes[0].Status(t.Context())
			if err != nil || s.Format < schema.OldestFormat {
				return fmt.Errorf("format %d, %v", s.Format, err)
			}
			return nil
		})
		must(t, connectWhenOpen(t, f.Nodes[1].Client()).lock("bob", "new", grantTime))

		restartAs(t, late, old)
		for _, n := range []*farm.Node{agent, late} {
			awaitRefusal(t, n, "upgrade this node")
			restartAs(t, n, lockerd)
		}
		ready(t, f)
		awaitLatestFormat(t, f)
		for _, n := range f.Nodes {
			if got := keptHold(t, n); got.Owner != before.Owner || got.Fence != before.Fence {
				t.Errorf("%s has the hold %+v, want %+v", n.Name, got, before)
			}
		}
	})
}

func TestNewNodeStopsInAnOldClusterAndCanGoBack(t *testing.T) {
	withOldClusters(t, func(t *testing.T, f *farm.Farm, old string) {
		before := keptHold(t, f.Nodes[0])
		nodes := []*farm.Node{leader(t, f)}
		if old != filepath.Join(programsOf(t, firstRelease), "lockerd") { // that release tells an agent no format
			nodes = append(nodes, f.Nodes[3])
		}
		for _, n := range nodes {
			restartAs(t, n, lockerd)
			status := must1(n.AwaitExit(limited(t, time.Minute)))(t)
			if log := n.Log(); status != 78 || strings.Count(log, cluster.ErrOldCluster.Error()) != 1 {
				t.Fatalf("%s has ended with %d; want 78, and the steps in one line:\n%s", n.Name, status, log)
			}
			must(t, connectWhenOpen(t, leader(t, f).Client()).lock("bob", "without "+n.Name, grantTime))

			restartAs(t, n, old)
			ready(t, f)
			if got := keptHold(t, n); got.Owner != before.Owner || got.Fence != before.Fence {
				t.Errorf("with its old release, %s has the hold %+v, want %+v", n.Name, got, before)
			}
		}
	})
}

// A change of the format would stop the old servers, and leave the cluster without a majority.
func TestNewLeaderWithoutAnUpgradedMajorityKeepsTheOldFormat(t *testing.T) {
	withOldClusters(t, func(t *testing.T, f *farm.Farm, old string) {
		ahead, behind := f.Nodes[0], f.Nodes[1]
		before := keptHold(t, ahead)
		behind.Kill()
		testwait.Within(t, grantTime, "an entry that "+behind.Name+" lacks", func() error {
			return connectWhenOpen(t, ahead.Client()).lock("bob", "later", grantTime)
		})
		f.Nodes[2].Kill()
		restartAs(t, ahead, lockerd) // only this server can win the election
		restartAs(t, behind, old)
		status := must1(ahead.AwaitExit(limited(t, time.Minute)))(t)
		if log := ahead.Log(); status != 78 || strings.Count(log, cluster.ErrOldCluster.Error()) != 1 {
			t.Fatalf("%s has ended with %d; want 78, and the steps in one line:\n%s", ahead.Name, status, log)
		}

		restartAs(t, ahead, old)
		if got := keptHold(t, behind); got.Owner != before.Owner || got.Fence != before.Fence {
			t.Errorf("the old servers have the hold %+v, want %+v", got, before)
		}
	})
}

func TestJobThatTheFirstReleaseHasSavedContinues(t *testing.T) {
	j := releasedJobs(t, firstRelease)
	if j == nil {
		return
	}
	first, agent, file := leader(t, j.farm), j.farm.Nodes[3], j.file("job.ckpt")
	saved := j.suspendJob(first, firstRelease, file)
	for _, n := range j.farm.Nodes {
		must1(n.Terminate(limited(t, time.Minute)))(t)
	}
	for _, n := range j.farm.Nodes {
		n.SetBinary(lockerd)
		n.SetAccess("--insecure", "--plaintext", "any", "--break", "any", "--http-private=false")
		must(t, n.Start())
	}
	ready(t, j.farm)
	if h := j.hold(first); h == nil || h.Fence != saved.Fence || h.Suspended == nil {
		t.Fatalf("after the upgrade, the lock of the saved job is %+v", h)
	}
	j.mustRun(first, lockctl, "restart", "--node", agent.Name, "--file", file)
	j.awaitProgress()
	wantNoGaps(t, j.file("out"))
}

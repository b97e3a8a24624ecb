package nemesis

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/db"
)

// NeedsReplaceAfter says whether a fault needs servers that remove dead ones by themselves.
func NeedsReplaceAfter(kind string) bool { return kind == "autoscale" }

// progress is how far a replacement has come, as the leader reports it.
type progress struct {
	listedFor time.Duration // since the leader has first listed the new server; 0 before that
	oldVotes  bool
	newVotes  bool
}

// stages are the moments of a replacement at which the new server may die.
var stages = []struct {
	name    string
	reached func(progress) bool
}{
	{"at its start", func(progress) bool { return true }},
	{"as it joins", func(p progress) bool { return p.listedFor > 0 }},
	{"when it could vote", func(p progress) bool { return p.listedFor > 8*time.Second }},
	{"when the old one has lost its vote", func(p progress) bool { return !p.oldVotes }},
	{"with its vote", func(p progress) bool { return p.newVotes }},
}

// outageTime is how long the remaining servers may need to serve again after a death.
const outageTime = 15 * time.Second

// autoscale kills a server for good, and starts a new one with an empty disk, at the same peer address or at
// another. That one dies too, at one of the stages, and the others must go on without it. Then a second new
// server comes. autoscale removes nothing: the fault is healed when the cluster has replaced the dead servers.
func autoscale(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	n, old := e.pickNode(ctx, rng), ""
	err := db.Await(ctx, "the id of "+n.Name, func() (err error) {
		old, err = e.idOf(ctx, n)
		return err
	})
	if err != nil {
		return "", nil, err
	}
	n.Kill()
	stage := stages[rng.IntN(len(stages))]
	first, err := startAnew(n, rng)
	if err != nil {
		return "", nil, err
	}
	err = e.awaitStage(ctx, n, old, stage.reached)
	n.Kill()
	if err == nil {
		err = e.awaitOthers(ctx, n)
	}
	if err != nil {
		return "", nil, fmt.Errorf("a new %s %s was to die %s: %w", n.Name, first, stage.name, err)
	}
	second, err := startAnew(n, rng)
	did := fmt.Sprintf("a new %s %s dies %s; the next comes %s", n.Name, first, stage.name, second)
	return did, func() error { return e.awaitReplacement(n) }, err
}

// startAnew starts a node that is down with an empty disk, and says where.
func startAnew(n *db.Node, rng *rand.Rand) (where string, err error) {
	where = "at the same address"
	if rng.IntN(2) == 0 {
		where = "at the other address"
		n.MovePeerPort()
	}
	return where, errors.Join(n.Disk.Wipe(), n.Start())
}

// awaitStage waits until the replacement of the server with the id old by n has reached a stage.
func (e *Env) awaitStage(ctx context.Context, n *db.Node, old string, reached func(progress) bool) error {
	var listed time.Time
	return db.Await(ctx, "that stage", func() error {
		servers, err := e.Cluster.Servers(ctx)
		if err != nil {
			return err
		}
		var p progress
		for _, s := range servers {
			switch {
			case s.ID == old:
				p.oldVotes = s.Voter
			case s.Addr != n.Peer():
			case listed.IsZero():
				listed = time.Now()
			default:
				p.listedFor, p.newVotes = time.Since(listed), s.Voter
			}
		}
		if !reached(p) {
			return fmt.Errorf("the servers are %v", servers)
		}
		return nil
	})
}

// awaitOthers waits until each server but the dead one has read the table, which needs a majority.
func (e *Env) awaitOthers(ctx context.Context, dead *db.Node) error {
	ctx, cancel := context.WithTimeout(ctx, outageTime)
	defer cancel()
	var errs []error
	for _, n := range e.Cluster.Nodes {
		if n != dead {
			errs = append(errs, n.AwaitReady(ctx))
		}
	}
	return errors.Join(errs...)
}

// awaitReplacement waits until the leader lists only the running servers, and n has its vote.
func (e *Env) awaitReplacement(n *db.Node) error {
	ctx, cancel := context.WithTimeout(context.Background(), injectTime)
	defer cancel()
	err := n.AwaitReady(ctx)
	if err != nil {
		return err
	}
	return db.Await(ctx, "the removal of each former "+n.Name, func() error {
		servers, err := e.Cluster.Servers(ctx)
		hasLearner := slices.ContainsFunc(servers, func(s db.Server) bool { return !s.Voter })
		if err == nil && (hasLearner || len(servers) != len(e.Cluster.Nodes)) {
			return fmt.Errorf("the servers are %v", servers)
		}
		return err
	})
}

package nemesis

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/lockerd/lockerd/jepsen/db"
)

// NeedsReplaceAfter says whether a fault needs servers that remove dead ones by themselves.
func NeedsReplaceAfter(kind string) bool { return kind == "autoscale" }

// autoscale kills a server for good, and starts a new one with an empty disk, at the same peer address or at
// another. It removes nothing: the fault is healed when the cluster has replaced the old server by itself.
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
	did := n.Name + " at its old address"
	if rng.IntN(2) == 0 {
		did = n.Name + " at a new address"
		n.MovePeerPort()
	}
	heal := func() error {
		ctx, cancel := context.WithTimeout(context.Background(), injectTime)
		defer cancel()
		err := db.Await(ctx, "the removal of the former "+n.Name, func() error {
			voters, err := e.Cluster.Voters(ctx)
			if slices.ContainsFunc(voters, func(s db.Server) bool { return s.ID == old }) {
				return fmt.Errorf("the voters are %v", voters)
			}
			return err
		})
		return errors.Join(err, e.Cluster.AwaitServers(ctx), n.AwaitReady(ctx))
	}
	return did, heal, errors.Join(n.Disk.Wipe(), n.Start())
}

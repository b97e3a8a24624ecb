package nemesis

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"

	"github.com/lockerd/lockerd/jepsen/internal/db"
)

// hostCut cuts off one host of jobs. The checks take its name from the description.
func hostCut(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	h := e.pickHost(ctx, rng)
	return h.Name, e.Cluster.Reconnect, e.Cluster.CutOff(h)
}

func hostCutAll(_ context.Context, e *Env, _ *rand.Rand) (string, func() error, error) {
	var names []string
	for _, h := range e.Cluster.JobHosts {
		names = append(names, h.Name)
	}
	return strings.Join(names, " "), e.Cluster.Reconnect, e.Cluster.CutOff(e.Cluster.JobHosts...)
}

// hostPower is like hostCut, but all processes of the host end, and it returns with a new boot id. The
// network goes first, because a host without power closes no connection.
func hostPower(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	h := e.pickHost(ctx, rng)
	err := e.Cluster.CutOff(h)
	h.PowerOff()
	return h.Name, func() error { return errors.Join(e.Cluster.Reconnect(), h.PowerOn()) }, err
}

// pickHost returns the host of a random hold, or a random host if it finds no hold.
func (e *Env) pickHost(ctx context.Context, rng *rand.Rand) *db.JobHost {
	hosts := e.Cluster.JobHosts
	if t, err := e.leader(ctx, rng).Table(ctx); err == nil && len(t.Holds) > 0 {
		owner := t.Holds[rng.IntN(len(t.Holds))].Owner
		for _, h := range hosts {
			if strings.HasPrefix(owner, h.Name) {
				return h
			}
		}
	}
	return hosts[rng.IntN(len(hosts))]
}

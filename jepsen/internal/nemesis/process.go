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

// startAll returns a heal function that starts the nodes that do not run.
func startAll(nodes []*db.Node) func() error {
	return func() error {
		return each(nodes, func(n *db.Node) error {
			if n.Running() {
				return nil
			}
			return n.Start()
		})
	}
}

func killed(nodes []*db.Node) (string, func() error, error) {
	return namesOf(nodes), startAll(nodes), each(nodes, func(n *db.Node) error { n.Kill(); return nil })
}

func kill(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	return killed(e.pickNodes(ctx, rng))
}

func killAll(_ context.Context, e *Env, _ *rand.Rand) (string, func() error, error) {
	return killed(slices.Concat(e.Cluster.Nodes, e.Cluster.Agents()))
}

func paused(nodes []*db.Node) (string, func() error, error) {
	goOn := func() error { return each(nodes, func(n *db.Node) error { return n.Continue() }) }
	return namesOf(nodes), goOn, each(nodes, func(n *db.Node) error { return n.Stop() })
}

func pause(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	return paused(e.pickNodes(ctx, rng))
}

func pauseLeader(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	return paused([]*db.Node{e.leader(ctx, rng)})
}

func pauseAll(_ context.Context, e *Env, _ *rand.Rand) (string, func() error, error) {
	return paused(e.Cluster.Nodes)
}

// mute disturbs the host that has no node. The leader asks the pidstatd on that host whether
// processes there still live. The fault kills or stops pidstatd, drops the questions, or delays all
// packets of the host.
func mute(_ context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	far := e.Cluster.Far
	switch rng.IntN(4) {
	case 0:
		far.Kill()
		return "pidstatd is killed", far.Start, nil
	case 1:
		return "pidstatd is stopped", far.Continue, far.Stop()
	case 2:
		return "no question reaches pidstatd", far.Host.Heal, far.Host.Deafen(db.PidstatPort)
	}
	const least, most = 200 * time.Millisecond, 900 * time.Millisecond
	return fmt.Sprintf("each packet of pidstatd's host is delayed by %v to %v", least, most), far.Host.Heal, far.Host.Delay(least, most, true)
}

// restart stops nodes with SIGTERM. The heal function starts them again.
func restart(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	some := e.pickNodes(ctx, rng)
	return namesOf(some), startAll(some), each(some, func(n *db.Node) error { return n.Terminate() })
}

// rolling restarts all nodes. Each one must serve again before the next one stops.
func rolling(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	all := append(e.shuffled(rng), e.Cluster.Agents()...)
	for _, n := range all {
		if err := errors.Join(n.Terminate(), n.Start()); err != nil {
			return "", startAll(all), err
		}
		if err := n.AwaitReady(ctx); err != nil {
			return "", startAll(all), err
		}
	}
	return namesOf(all), nil, nil
}

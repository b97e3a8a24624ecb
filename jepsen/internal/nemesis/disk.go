package nemesis

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/db"
)

// powerLoss simulates a power failure of several nodes, as simultaneously as possible. The
// processes are stopped first, so they do not notice anything. All data that was not synced to the
// disk is lost.
func powerLoss(nodes []*db.Node) (string, func() error, error) {
	err := each(nodes, func(n *db.Node) error { return n.Stop() })
	if err == nil {
		err = each(nodes, func(n *db.Node) error { return n.Disk.PowerOff() })
	}
	err = errors.Join(err, each(nodes, func(n *db.Node) error { n.Kill(); return nil }))
	on := func() error {
		return each(nodes, func(n *db.Node) error { return errors.Join(n.Disk.PowerOn(), n.Start()) })
	}
	return namesOf(nodes), on, err
}

func power(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	return powerLoss(e.pickNodes(ctx, rng))
}

func powerAll(_ context.Context, e *Env, _ *rand.Rand) (string, func() error, error) {
	return powerLoss(e.Cluster.Nodes)
}

// ioError makes the disk of a running node fail with EIO. Either every system call on the disk
// fails, or only the writeback to the device fails. In the second case write(2) still succeeds,
// and fsync is the first call that reports the error. The node may end, but it must not confirm
// anything that it could not write.
func ioError(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	one := e.pickNode(ctx, rng)
	one.Excuse()
	heal := func() error {
		one.Kill()
		return errors.Join(one.Disk.PowerOn(), one.Start())
	}
	if rng.IntN(2) == 0 {
		return one.Name + ": every call fails", heal, one.Disk.PowerOff()
	}
	return one.Name + ": fsync fails", heal, one.Disk.WearOut()
}

// exitTime is how long a node may still end after its disk was healed. A node looks at its disk once
// a second, and takes up to five seconds to stop.
const exitTime = 6 * time.Second

// stall blocks all writes of a node.
func stall(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	return e.stalled([]*db.Node{e.pickNode(ctx, rng)})
}

// longStall is the shortest time of stallAll. A server takes its disk for hung after 11 s.
const longStall = 13 * time.Second

// stallAll blocks all writes of all nodes, as a failover of shared storage does.
func stallAll(_ context.Context, e *Env, _ *rand.Rand) (string, func() error, error) {
	return e.stalled(e.Cluster.Nodes)
}

func (e *Env) stalled(nodes []*db.Node) (did string, heal func() error, err error) {
	for _, n := range nodes {
		e.reportFrozen(n, true)
		err = errors.Join(err, n.Disk.Freeze())
	}
	return namesOf(nodes), func() (err error) {
		for _, n := range nodes {
			err = errors.Join(err, n.Disk.Thaw())
			e.reportFrozen(n, false)
		}
		return errors.Join(err, Supervise(e.Cluster))
	}, err
}

// reportFrozen tells the parent process that a node's disk is frozen, or thawed. If this process dies,
// the parent thaws the disks that are still frozen.
func (e *Env) reportFrozen(n *db.Node, frozen bool) {
	if e.Freezing != nil {
		e.Freezing(n.Disk.Dir, frozen)
	}
}

// slowDisk blocks the disks of nodes for 20 to 170 ms at a time, again and again. The nodes must
// keep running.
func slowDisk(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	some := e.pickNodes(ctx, rng)
	pause := time.Duration(20+rng.IntN(150)) * time.Millisecond
	resume := make([]func() (int, error), len(some))
	heal := func() error {
		var errs []error
		for i, n := range some {
			if resume[i] == nil {
				continue
			}
			_, err := resume[i]()
			errs = append(errs, err)
			e.reportFrozen(n, false)
		}
		return errors.Join(errs...)
	}
	for i, n := range some {
		e.reportFrozen(n, true)
		var err error
		if resume[i], err = n.Disk.Slow(pause); err != nil {
			return "", heal, err
		}
	}
	return fmt.Sprintf("%s: blocked for %v at a time", namesOf(some), pause), heal, nil
}

// full fills a node's disk. It leaves either no space at all or 32 MiB. By default, a node counts its
// disk as nearly full below 64 MiB (cluster.Config.MinFreeBytes).
func full(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	one := e.pickNode(ctx, rng)
	one.Excuse() // it may end when it cannot write its log
	left := int64(rng.IntN(2)) * (32 << 20)
	heal := func() error {
		defer one.WithdrawExcuse(exitTime)
		return errors.Join(one.Disk.Empty(), Supervise(e.Cluster))
	}
	return fmt.Sprintf("%s has %d MiB left", one.Name, left>>20), heal, one.Disk.Fill(left)
}

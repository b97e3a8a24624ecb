// Package shutdown lets the jobs of a host end before its node does, when systemd shuts the host down.
//
// The order of units cannot do that alone. The node needs the network, so it cannot be ordered before
// every service. And a unit with KillMode=process, such as Debian's cron, leaves its jobs running until
// the network is gone.
//
// Invariant: we signal only processes that systemd has left behind, and would signal at the very end
// of the shutdown. All other processes end in systemd's order.
package shutdown

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"syscall"
	"time"
)

const (
	grace    = 90 * time.Second // from the start to SIGKILL; systemd's DefaultTimeoutStopSec
	patience = 10 * time.Second // how long the cluster may take to free the locks of ended jobs
	pause    = time.Second
)

// host is the system that shuts down.
type host interface {
	// leftBehind returns the processes of these jobs that no unit will stop, also those of earlier calls.
	leftBehind(ctx context.Context, jobs []int) []int
	lives(pid int) bool
	signal(pid int, s syscall.Signal)
}

// AwaitJobs returns nil when the function jobs lists no more pids. Meanwhile it ends the jobs that
// systemd has left behind. Call it only if a shutdown is [UnderWay].
func AwaitJobs(ctx context.Context, jobs func(context.Context) ([]int, error), log io.Writer) error {
	return await(ctx, &systemd{stopped: make(map[string]bool)}, jobs, log)
}

func await(ctx context.Context, h host, jobs func(context.Context) ([]int, error), log io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, grace+patience)
	defer cancel()
	began := time.Now()
	lastAlive := began
	told := make(map[int]bool)
	for {
		pids, err := jobs(ctx)
		if err == nil && len(pids) == 0 {
			return nil
		}
		left := h.leftBehind(ctx, pids)
		switch {
		case time.Since(began) >= grace:
			for _, pid := range left {
				h.signal(pid, syscall.SIGKILL)
			}
		case slices.ContainsFunc(pids, func(pid int) bool { return !told[pid] && slices.Contains(left, pid) }):
			// Only a further job is a reason for more signals. Other new processes may be cleaning up.
			fmt.Fprintf(log, "lockctl: ending %d processes that stopped units have left behind\n", len(left))
			for _, pid := range left {
				if !told[pid] {
					told[pid] = true
					h.signal(pid, syscall.SIGTERM)
					h.signal(pid, syscall.SIGCONT)
				}
			}
		}
		if len(left) > 0 || slices.ContainsFunc(pids, h.lives) {
			lastAlive = time.Now()
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
		if ctx.Err() != nil || time.Since(lastAlive) >= patience {
			return cmp.Or(err, fmt.Errorf("%d holds and waiters have not ended", len(pids)))
		}
	}
}

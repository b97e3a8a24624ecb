package simulation

import (
	"context"
	"errors"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/conn/tie"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/settle"
	"github.com/lockerd/lockerd/internal/rules/birth"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// This file has a lockersh that is the first process of a pod. On a host without a node, its ties show its end, and a
// waiter on that host syncs its writes.

// soleTies returns clienthost.Process.Sole.
func (p *fateProcess) soleTies() func(*tie.Manager) {
	if !p.isFirst {
		return nil
	}
	return func(k *tie.Manager) {
		f := p.kernel.host.fates
		f.locked(func() { f.soleTies = append(f.soleTies, k) })
	}
}

// endPod is the kernel's work after the end of that process (pid_namespaces(7)). It needs f.mu.
func (j *fateJob) endPod() {
	if j.shepherd.lives() {
		j.kill()
	}
	j.work.killAll()
}

// restartPod kills a pod, and starts it again on the same host.
func (b blow) restartPod() {
	b.job.kill()
	b.after(b.lasts/10, func() { b.startPlanned(b.job.plan, 1) })
}

// syncForKilledHolders runs while lockersh waits. It leaves out the minutes in which the real one watches the file server.
func (p *fateProcess) syncForKilledHolders(ctx context.Context, l *locker.Locker) {
	confirmed := make(map[[2]uint64]bool)
	for ctxtime.Sleep(ctx, 3*time.Second) == nil {
		holds, _ := l.Obstacles()
		for _, h := range holds {
			isDue := h.Writes != nil && h.Writes.Gone != 0 && !confirmed[[2]uint64{h.Fence, h.Writes.Gone}]
			writes := explain.Facts(api.Hold(h)).Writes
			if !isDue || h.Writes.Kernel != birth.KernelTag(p.origin().String()) || writes.Devices() == nil {
				continue
			}
			p.awaitTurn()
			err := settle.NewHost(ctx, settle.Calls{Sync: p.kernel.sync}).Await(ctx, writes, func(settle.Wait) {})
			if err == nil {
				p.do(func() { p.kernel.host.reached["call waiter-syncs"] = true })
				err = l.ConfirmWrites(ctx, h)
			}
			confirmed[[2]uint64{h.Fence, h.Writes.Gone}] = !errors.Is(err, locker.ErrNoServer)
		}
	}
}

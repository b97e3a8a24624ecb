package cluster

import (
	"cmp"
	"context"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/ctxtime"
	"github.com/lockerd/lockerd/internal/herd"
	"github.com/lockerd/lockerd/internal/herd/herdtest"
	"github.com/lockerd/lockerd/internal/holder"
	"github.com/lockerd/lockerd/internal/keep"
)

// This file has the two processes that run package keep for a command: lockersh and its shepherd.

func (j *fateJob) holderTerms() holder.Terms {
	t := holder.Terms{Grace: j.grace(), LostSignal: syscall.SIGTERM, WaitAll: j.waitAll}
	t.Flushes = j.filer != nil
	if j.lease {
		t.Lease = j.host.term
	}
	if j.failover {
		t.Failover = cmp.Or(j.ownTerm, j.host.term)
	}
	if j.saves {
		t.Checkpoints = holder.Checkpoints{Restores: true, SavedStatus: savedStatus}
	}
	return t
}

// holdOptions returns the options with which one of the job's processes renews the hold.
func (j *fateJob) holdOptions(p *fateProcess) client.Options {
	named := j.shepherd
	if j.beside {
		named = j.wrapper
	}
	t, o := j.holderTerms(), client.Options{Simulated: p.client(named)}
	o.Hosts, o.Locks, o.User = j.host.servers(), []string{j.lock}, j.id
	o.Autounlock, o.HoldLimit = true, client.NoLimit
	o.Lease, o.Failover, o.Notice = t.Lease, t.Failover, holder.Notice(t.Grace)
	if j.once {
		o.Once = fateWindow
	}
	if j.limited {
		o.HoldLimit = j.limit()
	}
	return o
}

func (j *fateJob) limit() time.Duration { return 2 * j.host.term }

// do is a system call of the process. The function g runs with f.mu.
func (p *fateProcess) do(g func()) {
	for done := false; !done; {
		p.awaitTurn()
		p.kernel.host.locked(func() {
			done = p.runs() || p.kernel.host.ctx.Err() != nil
			if done {
				g()
			}
		})
	}
}

// startGuests needs f.mu.
func (j *fateJob) startGuests() {
	f := j.host.fates
	for i := 0; j.guest != nil && i <= int(j.take); i++ {
		if h := pickOne(j.rng, f.jobHosts); h.mayStartJobs() {
			f.newJob(j.guest, j.lock, h, j, j.rng).launch()
		}
	}
}

// exit ends one process of the job, and lets the others react. It needs f.mu.
func (j *fateJob) exit(p *fateProcess) {
	if !p.lives() {
		return
	}
	p.exit()
	w := &j.work
	switch {
	case j.library:
	case j.reaper() == nil:
		j.decoy.exit()
		w.loseReaper()
	case p == j.decoy:
		w.handle.decoyKilled.set()
		w.events = append(w.events, herd.Order{Signal: syscall.SIGKILL})
	case p == j.shepherd && w.tree != nil && !w.done():
		w.tree.KillShepherd()
		w.handle.alone.set()
	case p == j.wrapper && w.will != nil:
		j.endStandIn()
		if !w.left {
			w.events = append(w.events, herd.Survived{})
		}
		j.runIn(j.shepherd, j.runShepherd)
	case p == j.wrapper:
		j.shepherd.exit()
	}
	j.update()
}

// loseReaper is the kernel's work when the last of lockersh and the shepherd has ended.
func (w *fateWork) loseReaper() {
	for _, p := range w.processes() {
		if p.PID == herdtest.Command || p.Seized {
			w.tree.Signal(p, syscall.SIGKILL)
		}
	}
}

// adoption describes the hold to a process that takes it over. It needs f.mu.
func (j *fateJob) adoption(p *fateProcess) keep.Adoption {
	return keep.Adoption{Terms: *j.work.will, Options: j.holdOptions(p), Grant: j.grant}
}

// runShepherd is the shepherd's work after the end of lockersh.
func (j *fateJob) runShepherd() error {
	h := j.newHandle(j.shepherd)
	parts := h.Job()
	var adoption keep.Adoption
	h.process.do(func() {
		j.host.noteLocked(j.lock, "the shepherd of %s adopts the hold", j)
		adoption, j.work.handle = j.adoption(j.shepherd), h
		if j.work.tree == nil {
			parts.Processes = nil
		}
		j.update()
	})
	return adoption.RunShepherd(j.host.ctx, parts, h.frontend)
}

// stopWrapper is SIGSTOP for lockersh alone. The shepherd then stands in for it. Like endStandIn, it needs f.mu.
func (j *fateJob) stopWrapper() {
	j.wrapper.stop()
	w, f := &j.work, j.host.fates
	bothLive := j.wrapper.lives() && j.shepherd.lives()
	if !j.failover || !bothLive || w.tree == nil || w.will == nil {
		return
	}
	ctx, cancel := context.WithCancel(f.ctx)
	w.stopStandIn = cancel
	adoption, parts := j.adoption(j.shepherd), j.newHandle(j.shepherd).Job()
	f.tasks.Go(func() {
		_ = ctxtime.Sleep(ctx, 500*time.Millisecond) // the shepherd has to notice the stop
		adoption.StandIn(ctx, parts)
	})
}

func (j *fateJob) endStandIn() {
	if w := &j.work; w.stopStandIn != nil {
		w.stopStandIn()
		w.stopStandIn = nil
	}
}

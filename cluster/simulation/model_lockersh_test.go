package simulation

import (
	"context"
	"encoding/json"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/holding/jobtree/jobtreetest"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/transport"
)

// This file has the two processes that run package keep for a command: lockersh and its shepherd.

// holdOptions returns the options with which one of the job's processes renews the hold.
func (j *fateJob) holdOptions(p *fateProcess) locker.Options {
	named := j.shepherd
	if j.library {
		named = j.wrapper
	}
	r, locks := &j.request, j.locks()[:1]
	if j.grant.Locks != nil {
		locks = j.grant.Locks
	}
	return locker.Options{
		Simulated: p.client(named), Hosts: j.host.servers(), Locks: locks, User: j.owner,
		Autounlock: true, HoldLimit: r.HoldLimit, Lease: r.Lease, Failover: j.terms.Failover, Notice: r.Notice, Once: r.Once,
	}
}

// askOptions returns the options of the job's request.
func (j *fateJob) askOptions(p *fateProcess) locker.Options {
	o, own := j.request, j.holdOptions(p)
	o.Simulated, o.Hosts, o.Locks, o.User, o.Record = own.Simulated, own.Hosts, j.locks(), own.User, !j.reserves()
	o.Job.Name, o.Job.Arguments = j.givenName(), j.arguments()
	o.Job.Began = j.task.asked
	o.Job.Attended = o.Job.Name != "" && j.plan.dice%2 == 0 // a terminal is no excuse for a job with --job
	switch parent := j.parent; {
	case parent == nil:
	case !j.isInner():
		o.Ticket = parent.ticket
	case j.takesSlots():
		o.Divide, o.Take, o.Record = parent.grant.Fence, 1, false
		fallthrough
	default:
		o.Inside = []transport.Outer{{Fence: parent.grant.Fence, ID: parent.grant.ID}}
	}
	return o
}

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

// await is a system call that blocks until done is true, or until ctx ends.
func (p *fateProcess) await(ctx context.Context, done func() bool) {
	for isDone := false; ctx.Err() == nil; _ = ctxtime.Sleep(ctx, tick) {
		p.do(func() { isDone = done() })
		if isDone {
			return
		}
	}
}

// exit ends one process of the job, and lets the others react. It needs f.mu.
func (j *fateJob) exit(p *fateProcess) {
	if !p.lives() {
		return
	}
	p.exit()
	if p.isFirst {
		j.endPod()
	}
	w := &j.work
	switch {
	case j.library:
	case j.reaper() == nil:
		j.decoy.exit()
		w.loseReaper()
	case p == j.decoy:
		w.handle.decoyKilled.set()
		w.events = append(w.events, jobtree.Order{Signal: syscall.SIGKILL})
	case p == j.shepherd && w.tree != nil && !w.done():
		w.tree.Advance(j.treeClock(time.Now()))
		w.tree.KillShepherd()
	case p == j.shepherd && j.task.endWait != nil:
		j.task.endWait(errNoShepherd)
	case p == j.wrapper && w.takeoverState != nil:
		if !w.left {
			w.events = append(w.events, jobtree.Survived{})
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
		if p.PID == jobtreetest.Command || p.Seized {
			w.tree.Signal(p, syscall.SIGKILL)
		}
	}
}

// adoption describes the hold to a process that takes it over. It needs f.mu.
func (j *fateJob) adoption(p *fateProcess) keep.Adoption {
	a := keep.Adoption{Options: j.holdOptions(p)}
	nodetest.Must(j.host.t, json.Unmarshal(j.work.takeoverState, &a.Terms))
	g := &j.grant // work.TakeoverState has only these fields of it
	a.Grant = locker.Grant{Locks: a.Options.Locks, Fence: g.Fence, ID: g.ID, Since: g.Since, Slots: g.Slots, Takes: g.Takes}
	return a
}

// prepareTakeover encodes the terms as lockersh does, so the shepherd lacks all that JSON leaves out. It needs f.mu.
func (j *fateJob) prepareTakeover(terms holder.Terms) {
	var err error
	j.work.takeoverState, err = json.Marshal(terms)
	nodetest.Must(j.host.t, err)
}

// runShepherd is the shepherd's work after the end of lockersh.
func (j *fateJob) runShepherd() error {
	h := j.newHandle(j.shepherd)
	parts := h.Job()
	var adoption keep.Adoption
	h.process.do(func() {
		j.host.note(j.lock, "the shepherd of %s adopts the hold", j)
		adoption, j.work.handle = j.adoption(j.shepherd), h
		if j.work.tree == nil {
			parts.Processes = nil
		}
		j.update()
	})
	return adoption.RunShepherd(j.host.ctx, parts, h.frontend)
}

// startCourier starts a process that may outlive its job.
func (h *fateHandle) startCourier(r holder.Release) {
	j := h.job
	h.process.do(func() {
		if j.host.ctx.Err() != nil {
			return
		}
		if h.process.isFirst { // the end of the pod kills the courier
			j.cutShort = true
			return
		}
		p := h.process.kernel.spawn(j)
		j.courier = p
		adoption := j.adoption(p)
		j.host.note(j.lock, "%s leaves the status %d to a courier", j, r.Status)
		j.host.tasks.Go(func() {
			_ = adoption.Deliver(j.host.ctx, r) // the checks judge what the cluster has heard
			p.do(func() {
				p.exitsWell = true
				p.exit()
			})
		})
	})
}

// settleStandIn lets the shepherd stand in while lockersh alone is stopped. It needs f.mu.
func (j *fateJob) settleStandIn() {
	w, f := &j.work, j.host.fates
	needed := j.failover && j.wrapper.stands() && w.tree != nil && w.takeoverState != nil
	if !needed && w.stopStandIn != nil {
		w.stopStandIn()
		w.stopStandIn = nil
	}
	if !needed || w.stopStandIn != nil || !j.shepherd.runs() || f.ctx.Err() != nil {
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

package cluster

import (
	"context"
	"errors"
	"sync"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/clienthost"
	"github.com/lockerd/lockerd/internal/ctxtime"
	"github.com/lockerd/lockerd/internal/herd"
	"github.com/lockerd/lockerd/internal/herd/herdtest"
	"github.com/lockerd/lockerd/internal/holder"
)

// This file connects the real holder with the real client and with the model of a job, as package cmd/internal/keep
// does for lockersh. It makes no decision about a hold.

func (j *fateJob) holderTerms() holder.Terms {
	t := holder.Terms{Grace: j.grace(), LostSignal: syscall.SIGTERM}
	if j.lease {
		t.Lease = j.host.term
	}
	if j.failover {
		t.Failover = j.host.term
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
	t, o := j.holderTerms(), clienthost.Options(p.client(named)).(client.Options)
	o.Hosts, o.Locks, o.User = j.host.servers(), []string{j.lock}, j.id
	o.Autounlock, o.HoldLimit = true, client.NoLimit
	o.Lease, o.Failover, o.Notice = t.Lease, t.Failover, holder.Notice(t.Grace)
	if j.limited {
		o.HoldLimit = j.limit()
	}
	return o
}

func (j *fateJob) limit() time.Duration { return 2 * j.host.term }

// setDeadlineHooks makes the renewals of a process move the job's deadline.
func (j *fateJob) setDeadlineHooks(o *client.Options, p *fateProcess) *holder.Deadline {
	d, w := holder.NewDeadline(j.holderTerms()), &j.work
	o.Hooks.Renewed = func(until time.Duration) { p.do(func() { j.extend(d.Renewed(until)) }) }
	o.Hooks.Pinned = func() (pins bool) {
		p.do(func() {
			pins = j.pins()
			w.pinAsked = w.pinAsked || pins
			unpin := d.Reporting(pins)
			if unpin && w.deadline.Pinned {
				w.deadline.Pinned = false
				j.update()
			}
			if atUnpin := w.atUnpin; atUnpin != nil && !pins {
				w.atUnpin = nil
				atUnpin()
			}
		})
		return pins
	}
	return d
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

// runLockersh is the main function of lockersh with a command.
func (j *fateJob) runLockersh() error {
	f, k := j.host.fates, j.newKeeper(j.wrapper)
	o := j.holdOptions(j.wrapper)
	deadline := j.setDeadlineHooks(&o, j.wrapper)
	o.Record, o.Guests, o.Slots, o.Take, o.Priority = j.parent == nil, j.guest != nil, j.slots, j.take, j.priority
	if j.parent != nil {
		o.Ticket = j.parent.ticket
	}
	if j.preemptible {
		o.PreemptAfter = fateMinRun
	}
	if j.saves {
		o.Hooks.GiveWay = func(why client.Loss) { k.post(holder.AskedToGiveWay{Why: holder.Loss(why)}) }
	}
	var err error
	k.lock, err = client.Acquire(f.ctx, o)
	if err != nil {
		return err
	}
	defer k.close()
	anchored := k.prepare(deadline)
	expired := false
	k.do(func() {
		expired = j.late()
		if !expired {
			j.work.keeper, j.ticket = k, k.lock.Ticket()
			j.startCommand()
			j.startGuests()
		}
	})
	if expired {
		k.release(holder.Release{As: holder.NotRun, Patience: holder.ReleaseTime})
		j.endLockersh(holder.Exit{Status: holder.StatusLost})
		return nil
	}
	j.endLockersh(k.keep(holder.ForCommand(j.bequeathedTerms(), anchored)))
	return nil
}

// prepare does all that lies between the grant and the start of the command. It reports whether the job has an anchor.
func (k *fateKeeper) prepare(d *holder.Deadline) (anchored bool) {
	j := k.job
	k.do(func() {
		j.grant, j.work.bequeathed = k.lock.Grant(), true
		first, ok := d.Granted(j.grant.Since)
		if ok {
			j.extend(first)
		}
	})
	anchored = k.takeAnchor(j.host.ctx)
	k.do(func() {
		j.work.mustRelease = j.holderTerms().NeedRelease(anchored, false)
		if anchored {
			k.anchor.inherited = !j.saves
		}
	})
	return anchored
}

func (j *fateJob) bequeathedTerms() holder.Terms {
	t := j.holderTerms()
	j.host.locked(func() { t.MustRelease = j.work.mustRelease })
	return t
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

// endLockersh dismisses the shepherd, unless that has accepted the job. A job that was saved to give way waits again.
func (j *fateJob) endLockersh(e holder.Exit) {
	f := j.host.fates
	j.wrapper.do(func() {
		f.judgeExit(j, e)
		if !j.work.left {
			j.shepherd.exit()
		}
		if e.GaveWay && j.host.mayStartJobs() {
			f.newJob(j.holderKind, j.lock, j.host, nil, j.rng).launch()
		}
		j.exit(j.wrapper)
	})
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
		w.keeper.post(holder.HolderKilled{})
		w.events = append(w.events, herd.Order{Signal: syscall.SIGKILL})
	case p == j.shepherd && w.tree != nil && !w.done():
		w.tree.KillShepherd()
		w.keeper.post(holder.HolderKilled{})
	case p == j.wrapper && w.bequeathed:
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

// shepherdOptions returns the options of a shepherd that acts for lockersh.
func (j *fateJob) shepherdOptions() client.Options {
	const delay = 500 * time.Millisecond
	o := j.holdOptions(j.shepherd)
	o.KeepOnClose, o.ConnectTries, o.ConnectDelay = true, int(holder.LongReleaseTime/delay), delay
	if j.holderTerms().ShepherdExtends() {
		j.setDeadlineHooks(&o, j.shepherd)
	}
	return o
}

// runShepherd is the shepherd's work after the end of lockersh.
func (j *fateJob) runShepherd() (err error) {
	k := j.newKeeper(j.shepherd)
	k.do(func() { j.endContainer(true) })
	k.lock, err = client.Adopt(j.shepherdOptions(), j.grant)
	if err != nil {
		return err
	}
	defer k.close()
	started, lossKnown := false, false
	k.do(func() {
		w := &j.work
		j.host.noteLocked(j.lock, "the shepherd of %s adopts the hold", j)
		started = w.tree != nil
		if started {
			w.keeper, lossKnown = k, w.tree.Herd.Lost && !w.tree.Herd.Expired
			j.update()
		}
	})
	if started {
		k.keep(holder.ForShepherd(j.bequeathedTerms(), lossKnown))
	} else {
		k.release(holder.Release{As: holder.NotRun, Patience: holder.ReleaseTime})
	}
	k.do(func() { j.exit(j.shepherd) })
	return nil
}

// stopWrapper is SIGSTOP for lockersh alone. The shepherd then stands in for it. Like endStandIn, it needs f.mu.
func (j *fateJob) stopWrapper() {
	j.wrapper.stop()
	w, f := &j.work, j.host.fates
	bothLive := j.wrapper.lives() && j.shepherd.lives()
	if !j.failover || !bothLive || w.tree == nil {
		return
	}
	ctx, cancel := context.WithCancel(f.ctx)
	w.stopStandIn = cancel
	f.tasks.Go(func() {
		_ = ctxtime.Sleep(ctx, 500*time.Millisecond) // the shepherd has to notice the stop
		_ = client.StandIn(ctx, j.shepherdOptions(), j.grant)
	})
}

func (j *fateJob) endStandIn() {
	if w := &j.work; w.stopStandIn != nil {
		w.stopStandIn()
		w.stopStandIn = nil
	}
}

// fateKeeper drives the holder in one process.
type fateKeeper struct {
	*fateProcess
	lock   *client.Locker
	events chan holder.Event
	exit   *holder.Exit
	told   chan struct{} // for the process that works, if the holder runs beside it

	// heard is guarded by f.mu, and says which events of the job have been posted.
	heard struct{ commandEnded, lingers, jobEnded bool }

	errands     sync.WaitGroup
	errandsCtx  context.Context
	stopErrands func()
	anchor      *fateAnchor // only one errand at a time uses it
	named       bool        // the cluster has the names of the job's rest
}

func (j *fateJob) newKeeper(p *fateProcess) *fateKeeper {
	k := &fateKeeper{fateProcess: p, events: make(chan holder.Event, 64)}
	k.errandsCtx, k.stopErrands = context.WithCancel(j.host.ctx)
	return k
}

// post never blocks. Only a request to give way can come often enough to fill the queue.
func (k *fateKeeper) post(e holder.Event) {
	select {
	case k.events <- e:
	default:
	}
}

// close runs after the end of the process, so it waits until the simulation is over.
func (k *fateKeeper) close() {
	k.stopErrands()
	_ = k.lock.Close()
}

// keep runs the rules until they exit, or until the simulation is over.
func (k *fateKeeper) keep(rules *holder.Holder) holder.Exit {
	f := k.job.host.fates
	now := func() time.Duration { return time.Since(f.epoch) }
	var step func(holder.Event)
	step = func(e holder.Event) {
		k.awaitTurn()
		for _, action := range rules.Step(now(), e) {
			answer := k.perform(action)
			if answer != nil {
				step(answer)
			}
		}
	}
	step(holder.Started{})
	for losses := k.lock.Lost(); k.exit == nil; {
		var tick <-chan time.Time
		if next := rules.Next(); next != 0 {
			tick = time.After(next - now())
		}
		select {
		case e := <-k.events:
			step(e)
		case loss := <-losses:
			losses = nil
			step(holder.Lost{Loss: holder.Loss(loss), Ending: k.lock.Ending() != nil})
		case <-tick:
			step(holder.Tick{})
		case <-f.ctx.Done():
			return holder.Exit{}
		}
	}
	return *k.exit
}

func (k *fateKeeper) perform(action holder.Action) (answer holder.Event) {
	j := k.job
	switch a := action.(type) {
	case holder.EndJob:
		if j.beside {
			k.do(k.tellToStop)
		} else {
			k.do(func() { j.order(herd.Order{Lose: true}) })
		}
	case holder.CutShort:
		k.do(func() { j.endContainer(a.Final) })
	case holder.PollContainers:
		k.do(func() { answer = j.pollContainer(a.Signal != 0) })
	case holder.SaveJob:
		k.do(j.save)
	case holder.Leave:
		k.do(func() {
			j.work.left = k.fateProcess == j.wrapper && j.shepherd.lives()
			answer = holder.Left{Accepted: j.work.left}
		})
	case holder.WatchAnchor:
		k.startErrand(k.watchAnchor)
	case holder.TakeAnchor:
		k.startErrand(func(ctx context.Context) holder.Event {
			taken := k.takeAnchor(ctx)
			if !taken {
				return holder.AnchorRefused{}
			}
			return k.watchAnchor(ctx)
		})
	case holder.MoveHold:
		k.startErrand(func(ctx context.Context) holder.Event { return k.move(ctx, a.NewDecoy) })
	case holder.NameRest:
		k.startErrand(k.nameRest)
	case holder.Tell:
		k.do(func() { j.host.judgeNews(j, a) })
		if j.beside && (a.News == holder.LockLost || a.News == holder.LockEnding) {
			k.do(k.tellToStop)
		}
	case holder.EndErrands:
		k.stopErrands()
		k.errands.Wait()
	case holder.Release:
		return k.release(a)
	case holder.Exit:
		k.exit = &a
	}
	return answer
}

func (k *fateKeeper) startErrand(errand func(context.Context) holder.Event) {
	k.errands.Go(func() {
		result := errand(k.errandsCtx)
		if k.errandsCtx.Err() == nil {
			k.post(result)
		}
	})
}

// takeAnchor replaces the anchor of this process, if the node gives it a new one.
func (k *fateKeeper) takeAnchor(ctx context.Context) (taken bool) {
	fresh := new(fateAnchor)
	ctx, cancel := context.WithTimeout(context.WithValue(ctx, anchorKey{}, fresh), 5*time.Second)
	defer cancel()
	_, err := k.lock.Anchor(ctx)
	if err != nil {
		return false
	}
	k.do(func() {
		if k.anchor != nil {
			k.anchor.owner = nil
		}
		k.anchor = fresh
		k.job.closeAnchors()
	})
	return true
}

func (k *fateKeeper) watchAnchor(ctx context.Context) holder.Event {
	a := k.anchor
	_ = a.SetReadDeadline(time.Time{})
	stop := context.AfterFunc(ctx, func() { _ = a.SetReadDeadline(time.Now()) })
	defer stop()
	_, _ = a.Read(make([]byte, 1)) // the node never writes
	return holder.AnchorClosed{}
}

func (k *fateKeeper) move(ctx context.Context, newDecoy bool) holder.Event {
	j, pid := k.job, 0
	k.do(func() {
		if newDecoy {
			j.decoy = k.kernel.spawn(j)
		}
		pid = int(j.decoy.pid)
	})
	k.named = false
	return holder.Moved{Reply: replyOf(k.lock.Move(ctx, pid))}
}

func (k *fateKeeper) nameRest(ctx context.Context) holder.Event {
	if k.named {
		return holder.Named{}
	}
	err := k.lock.KeptBy(ctx, "the rest")
	k.named = err == nil
	return holder.Named{Reply: replyOf(err)}
}

func replyOf(err error) holder.Reply {
	switch {
	case err == nil:
		return holder.Accepted
	case errors.Is(err, client.ErrLost), errors.Is(err, client.ErrUnsupported):
		return holder.Impossible
	}
	return holder.Failed
}

func (k *fateKeeper) release(r holder.Release) holder.Released {
	ctx, cancel := context.WithTimeout(k.job.host.ctx, r.Patience)
	defer cancel()
	var err error
	switch r.As {
	case holder.Finished:
		err = k.lock.Finish(ctx, uint8(r.Status))
	case holder.NoResult:
		err = k.lock.Unlock(ctx)
	case holder.NotRun:
		err = k.lock.Undo(ctx)
	}
	switch {
	case err == nil, errors.Is(err, client.ErrUncertain):
		return holder.Released{Outcome: holder.Confirmed}
	case errors.Is(err, client.ErrSuspended):
		return holder.Released{Outcome: holder.Suspended}
	case errors.Is(err, client.ErrLost):
		return holder.Released{Outcome: holder.AlreadyLost}
	}
	return holder.Released{Outcome: holder.Unconfirmed, Err: err}
}

package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/replica"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/holder"
)

// settleTime is enough for a client to reconnect, and for its request to be answered.
const settleTime = 15 * time.Second

// notice is the longest time that a job may take to end.
func (f *fates) notice() time.Duration { return max(f.grace, shippedGrace) + 10*time.Second }

// excuses says what the present fault may cost. It lasts until all is calm again.
type excuses struct {
	silent    []*fateHost // their jobs may lose locks that end by silence
	leases    bool        // all leases may run out
	broken    *fateJob
	allBroken bool
	switchOff *fateHost
	urgent    *holderKind // preemptible jobs of a lower priority may give way
	vacated   *fateHost

	// A request that begins near the end of an outage cannot know of that outage. It leaves holders
	// only a few seconds. So a fault that keeps them away for longer lets some hosts start no jobs.
	mustNotStart []*fateHost
}

func (f *fates) excuse(e excuses) { f.locked(func() { f.excuses = e }) }

// judgedHistory shows the judge each entry, when the first server applies it.
type judgedHistory struct {
	replica.History
	fates *fates
}

func (h judgedHistory) Apply(m *fsm.Machine, index uint64, appended time.Time, e fsm.Entry, o fsm.Outcome) {
	h.History.Apply(m, index, appended, e, o)
	f := h.fates
	f.locked(func() {
		if index <= f.judged || f.ctx.Err() != nil {
			return
		}
		f.judged = index
		err := m.Check()
		if err != nil {
			f.failLocked("", "INCONSISTENT: the table is wrong after entry %d: %v", index, err)
		}
		for _, event := range o.Events {
			if len(event.Locks) > 0 && event.Kind != fsm.EventRenewed {
				f.judgeEvent(event)
			}
		}
	})
}

// The functions whose names begin with judge need f.mu.

// judgeEvent checks that a hold ends only with an excuse, and only when its work has stopped.
func (f *fates) judgeEvent(e fsm.Event) {
	j := f.processOf(e.Process).job
	f.noteLocked(e.Locks[0], "  table: %s %v, fence %d, %v", j, e.Kind, e.Fence, e.Cause)
	if e.Kind == fsm.EventGranted && j != nil {
		j.granted = time.Now()
	}
	if !slices.Contains([]fsm.EventKind{fsm.EventEnding, fsm.EventSuspended, fsm.EventReleased}, e.Kind) {
		return
	}
	isFirst := !f.losses[e.Fence]
	if e.Cause != fsm.CauseOwner {
		f.losses[e.Fence] = true
	}
	if e.Kind == fsm.EventReleased && e.Cause == fsm.CauseOwner && e.Fence == j.fence() && !j.library {
		f.judgeRelease(j, e.Exit)
	}
	if e.Fence != j.fence() {
		return
	}
	if e.Kind == fsm.EventReleased && j.works() && !j.writtenOff {
		f.failLocked(j.lock, "UNPROTECTED: %s works, and its hold has ended: %v", j, e.Cause)
	}
	if isFirst && j.holds() && !f.mayLose(j) && !f.hasAgreedTo(j, e.Cause) {
		f.failLocked(j.lock, "KILLED: %s has lost its lock without need: %v", j, e.Cause)
	}
	status, known := e.Exit.Status()
	if known && (!j.library || j.beside) {
		f.judgeStatus(j, int(status))
	}
}

// judgeRelease checks what the holder of a command has told the cluster about its run.
func (f *fates) judgeRelease(j *fateJob, exit fsm.Exit) {
	status, known := exit.Status()
	hasRun := !j.began.IsZero() && !j.noRun
	switch {
	case known && !hasRun:
		f.failLocked(j.lock, "WRONG STATUS: %s has not run, but reports %d", j, status)
	case status == savedStatus && !j.givesWay:
		f.failLocked(j.lock, "WRONG STATUS: %s is saved for later, but reports a failure", j)
	case !known && hasRun && !j.saves && !j.limited && !f.losses[j.fence()]: // the client sends no status after a notice
		f.failLocked(j.lock, "WRONG STATUS: %s has run, but reports no result", j)
	case hasRun && !j.reported:
		f.failLocked(j.lock, "WRONG NEWS: %s has released its lock before it has sent its output", j)
	}
}

// judgeBeginning checks that the work of a job is still wanted.
func (f *fates) judgeBeginning(j *fateJob) {
	switch {
	case j.task.isFinished():
		f.failLocked(j.lock, "RAN AGAIN: %s begins, although one of %v has finished its work", j, j.task.runs)
	case j.task.cancelled:
		f.failLocked(j.lock, "RAN AGAIN: %s begins, although its user has cancelled it", j)
	}
}

// judgeDeadline checks a command at its start. lockersh may be stopped at once, and could then set no deadline.
func (f *fates) judgeDeadline(j *fateJob) {
	if (j.lease || j.failover) && j.work.deadline.Until == 0 {
		f.failLocked(j.lock, "UNPROTECTED: %s starts without a deadline", j)
	}
}

// judgeFinished checks a job that is over, and had no reason to fail.
func (f *fates) judgeFinished(j *fateJob) {
	if !j.task.isFinished() {
		f.failLocked(j.lock, "NOT RUN: %s has ended, and its work is not done", j)
	}
}

func (f *fates) mayLose(j *fateJob) bool {
	e := &f.excuses
	broken := j == e.broken || e.allBroken || j.writtenOff
	silent := j.endsBySilence() && slices.Contains(e.silent, j.host)
	return broken || silent || j.lease && e.leases || f.hasLostParent(j)
}

func (f *fates) hasLostParent(j *fateJob) bool {
	return j.parent != nil && (j.parent.ended || f.losses[j.parent.fence()] || f.mayLose(j.parent))
}

// hasAgreedTo reports whether the job's own options allow the end of its hold.
func (f *fates) hasAgreedTo(j *fateJob, cause fsm.Cause) bool {
	switch e := &f.excuses; cause {
	case fsm.CauseLimit:
		return j.limited && j.hasHeldFor(j.limit())
	case fsm.CausePreempted:
		return j.preemptible && e.urgent != nil && j.priority < e.urgent.priority && j.hasHeldFor(fateMinRun)
	case fsm.CauseDrained:
		return j.preemptible && j.host == e.vacated
	}
	return false
}

// hasHeldFor allows for the drift of clocks. The table counts from its grant, of which a job that is cut off hears late.
func (j *fateJob) hasHeldFor(d time.Duration) bool {
	held := j.wrapper.kernel.uptime() - j.grant.Since
	if !j.granted.IsZero() {
		held = max(held, time.Since(j.granted))
	}
	return held >= d*9/10
}

// judgeEnding checks that the holder ends its work only for a reason.
func (f *fates) judgeEnding(j *fateJob, what string) {
	if !j.holds() {
		return
	}
	byOwnClock := j.lease && f.mayLose(j) || f.hasAgreedTo(j, fsm.CauseLimit)
	if !f.losses[j.fence()] && !j.cutShort && !byOwnClock {
		f.failLocked(j.lock, "KILLED: %s still has its lock, and %s", j, what)
	}
	if j.saves && !f.mayLose(j) {
		f.failLocked(j.lock, "KILLED: %s should be saved to give way, but %s", j, what)
	}
}

// judgeNews checks that the user hears only of a true loss.
func (f *fates) judgeNews(h *fateHandle, t holder.Tell) {
	j := h.job
	if !slices.Contains([]holder.News{holder.LockLost, holder.LeaseKilled, holder.LeaseOver}, t.News) {
		return
	}
	f.noteLocked(j.lock, "%s has lost its lock: %s", j, cmp.Or(t.Loss.Cause, holder.CauseLease))
	j.toldOfLoss = true
	h.losses++
	if t.Loss.Cause == holder.CauseSuspended {
		f.failLocked(j.lock, "WRONG NEWS: %s is saved to disk, and has not lost its lock", j)
	}
}

// judgeExit checks the end of a lockersh with a command.
func (f *fates) judgeExit(j *fateJob, status int) {
	f.noteLocked(j.lock, "%s exits with %d", j, status)
	f.judgeStatus(j, status)
	saysLost := status == holder.StatusLost || status == holder.StatusGaveWay
	switch h := j.work.handle; {
	case saysLost && !j.toldOfLoss && !j.began.IsZero():
		f.failLocked(j.lock, "WRONG NEWS: %s has not told its user of the loss", j)
	case h.losses > 1 || h.hooks != h.losses:
		f.failLocked(j.lock, "WRONG NEWS: %s has told of %d losses, and has run its hook %d times", j, h.losses, h.hooks)
	case h.result.Lost && !saysLost && status != holder.StatusSuspended && !j.work.left:
		f.failLocked(j.lock, "WRONG STATUS: %s was ended after a loss, but exits with %d", j, status)
	case status == savedStatus && j.givesWay && !j.toldOfLoss && !j.task.cancelled:
		f.failLocked(j.lock, "KILLED: %s was saved to give way, and does not wait again", j)
	}
}

// judgeStatus checks that 0 means finished work, and the reverse. A command that a user has signalled chooses its
// status itself, and a loss may overtake the end of the work.
func (f *fates) judgeStatus(j *fateJob, status int) {
	switch {
	case j.cutShort:
	case status == 0 && !j.finished:
		f.failLocked(j.lock, "WRONG STATUS: %s reports success, but has not finished its work", j)
	case status != 0 && j.finished && !j.toldOfLoss:
		f.failLocked(j.lock, "WRONG STATUS: %s has finished its work, but reports %d", j, status)
	}
}

// judgePins ends the time in which a process that pins its job may be unknown to the cluster. All hosts must have been
// in contact for pinTime.
func (f *fates) judgePins() {
	for _, j := range f.jobs {
		for _, h := range j.work.habits {
			h.unknown = h.unknown && time.Since(h.born) < pinTime
		}
	}
}

// judgeWork checks that no two jobs work under one lock. It is called whenever a job may begin to work.
func (f *fates) judgeWork(j *fateJob) {
	if !j.works() || j.writtenOff {
		return
	}
	for _, other := range f.jobs {
		rival := other != j && other.lock == j.lock && !other.writtenOff
		if rival && other.works() && j.excludes(other) {
			f.failLocked(j.lock, "TWO JOBS: %s works beside %s", j, other)
		}
	}
}

func (j *fateJob) root() *fateJob {
	if j.parent != nil {
		return j.parent
	}
	return j
}

func (j *fateJob) isPart() bool { return j.parent != nil && j.take > 0 }

func (j *fateJob) excludes(other *fateJob) bool {
	if j.root() != other.root() {
		return j.root().slots == 0 || j.root().sharesSlot(other.root())
	}
	return j.isPart() && other.isPart() && j.sharesSlot(other)
}

func (j *fateJob) sharesSlot(other *fateJob) bool {
	return slices.ContainsFunc(j.grant.Slots, func(slot uint32) bool { return slices.Contains(other.grant.Slots, slot) })
}

// A complaint says what is wrong with a lock. The zero value means that all is well.
type complaint struct{ lock, text string }

// await fails if complaints go on for longer than limit. The function look gets the holds in the leader's
// table, and runs with f.mu. After any failure, await ends the run.
func (f *fates) await(limit time.Duration, look func(held map[*fateJob]*fsm.Hold) complaint) {
	for begun := time.Now(); ; time.Sleep(max(time.Second, time.Since(begun)/20)) {
		c, held := complaint{text: "no server leads"}, f.holdsInTable()
		records := f.hostsInTable()
		f.locked(func() {
			if held != nil {
				c = look(held)
			}
			if c.text != "" && time.Since(begun) > limit {
				for j, h := range held {
					if j.lock == c.lock {
						f.noteLocked(c.lock, "%s holds fence %d: over %v, %v, pinned %v", j, h.Fence, j.gone, h.Contact, h.Pin.Pinned)
					}
				}
				for _, r := range records {
					f.noteLocked(c.lock, "the table says of %s: %v %s", r.Host, r.State, r.Note)
				}
				f.failLocked(c.lock, "STUCK for %v: %s", limit, c.text)
			}
		})
		if f.t.Failed() {
			f.t.FailNow()
		}
		if c.text == "" {
			return
		}
	}
}

// awaitJobs waits until done is true. That function runs with f.mu.
func (f *fates) awaitJobs(limit time.Duration, what string, done func() bool) {
	f.await(limit, func(map[*fateJob]*fsm.Hold) complaint {
		if done() {
			return complaint{}
		}
		return complaint{trialLock, what}
	})
}

func (f *fates) hostsInTable() (records fsm.Hosts) {
	_, leader := f.leading()
	if leader != nil {
		leader.server.replica.View(func(m *fsm.Machine) { records = m.Hosts() })
	}
	return records
}

// holdsInTable returns nil if no server leads.
func (f *fates) holdsInTable() map[*fateJob]*fsm.Hold {
	_, leader := f.leading()
	if leader == nil {
		return nil
	}
	_, table := leader.server.replica.Capture()
	held := make(map[*fateJob]*fsm.Hold)
	f.locked(func() {
		for _, h := range table.Holds() {
			held[f.processOf(h.Process).job] = h
		}
	})
	return held
}

// holdsWhere waits for a leader, and returns its holds that meet a condition. That function runs with f.mu.
func (f *fates) holdsWhere(condition func(*fateJob, *fsm.Hold) bool) (holds []*fsm.Hold) {
	f.await(time.Minute, func(held map[*fateJob]*fsm.Hold) complaint {
		for j, h := range held {
			if condition(j, h) {
				holds = append(holds, h)
			}
		}
		return complaint{}
	})
	slices.SortFunc(holds, func(a, b *fsm.Hold) int { return int(a.Fence) - int(b.Fence) })
	return holds
}

// stuckWaiter complains of a job that waits although no job has a right to its lock. It leaves out the
// waiters on a silent host.
func (f *fates) stuckWaiter(held map[*fateJob]*fsm.Hold, silent *fateHost, hasRight func(*fateJob) bool) complaint {
	for _, w := range f.jobs {
		if !w.waits() || w.host == silent || w.root().host == silent {
			continue
		}
		obstacles, enough := 0, 1
		if w.isPart() {
			enough = fateSlots
		}
		for j := range held {
			competes := j != w && j.lock == w.lock && (w.parent == nil || j.parent == w.parent)
			if competes && hasRight(j) {
				obstacles++
			}
		}
		if obstacles < enough {
			return complaint{w.lock, fmt.Sprintf("%s waits, but no job has a right to its lock", w)}
		}
	}
	return complaint{}
}

// awaitMoves waits until the locks of a silent host have moved to their waiters, unless stays excuses that.
func (f *fates) awaitMoves(limit time.Duration, silent *fateHost, stays func(*fateJob) bool) {
	f.await(limit, func(held map[*fateJob]*fsm.Hold) complaint {
		return f.stuckWaiter(held, silent, func(j *fateJob) bool {
			if j.host == silent {
				return stays(j)
			}
			return j.holds()
		})
	})
}

// awaitCalm waits until the last fault has no effects left. Each job then works, or waits for one that works.
func (f *fates) awaitCalm() {
	repaired := time.Now()
	time.Sleep(5 * time.Second)
	f.breakUnwitnessed()
	f.await(6*f.term+2*f.notice(), func(held map[*fateJob]*fsm.Hold) complaint {
		for _, h := range f.hosts {
			if h.node != nil && h.node.pending.Leaderless() > 0 {
				return complaint{text: fmt.Sprintf("%s has no leader", h)}
			}
		}
		for _, j := range f.jobs {
			switch h := held[j]; {
			case !j.holds():
			case h == nil:
				return complaint{j.lock, fmt.Sprintf("%s has not noticed the loss of its lock", j)}
			case h.Ending != nil && !j.endsInOrder(repaired):
				return complaint{j.lock, fmt.Sprintf("%s has not followed the notice for its lock", j)}
			case j.paused() || h.Contact != fsm.ContactFresh:
				return complaint{j.lock, fmt.Sprintf("%s stays paused or late", j)}
			}
		}
		return f.stuckWaiter(held, nil, (*fateJob).holds)
	})
}

// endsInOrder reports whether a job has begun after a repair. If such a job is ending, the cause is its time limit
// or its parent. With short jobs, some job nearly always is.
func (j *fateJob) endsInOrder(repaired time.Time) bool { return j.began.After(repaired) }

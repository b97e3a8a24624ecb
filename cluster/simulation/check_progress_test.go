package simulation

import (
	"maps"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/rules/holdtime"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

const (
	// settleTime is enough for a client to reconnect, and for its request to be answered.
	settleTime = 15 * time.Second
	// reportTime is how long the cluster may need to hear of the end of a job, or of a reboot.
	reportTime = reconnectTime + settleTime
	// pinTime is how long lockersh may need to tell the cluster of a pin.
	pinTime = holdtime.PingInterval + time.Second
)

// notice is the longest time that a job may take to end.
func (f *fates) notice() time.Duration { return holder.Notice(max(f.grace, shippedGrace)) }

// judgeProgress checks the states that must not last while a job is in contact. It needs f.mu.
func (f *fates) judgeProgress(j *fateJob) {
	h, w, inContact := j.hold(), &j.work, !j.hinderedSince(time.Now())
	f.countLook(j, inContact)
	limit := func(most time.Duration, isSo bool, complaint string) {
		if !isSo && len(j.wrongSince) == 0 {
			return
		}
		switch since, was := j.wrongSince[complaint]; {
		case !isSo:
			delete(j.wrongSince, complaint)
		case !was:
			j.wrongSince[complaint] = time.Now()
		case time.Since(since) > most:
			f.fail(j.lock, complaint+" for %v", j, most)
		}
	}
	hasWork := j.holds() || w.writes.pending
	keeps := hasWork && h.stands() && h.lost.IsZero()
	awaitsEngine := func() bool { return f.useExcuse(engineExcuses, j, h) }
	couldResume := keeps && j.paused() && !w.outerPause && !awaitsEngine()
	steady, couldFailOver := keeps && inContact, j.failover && !h.Pin.Pinned
	alone := !j.library && j.wrapper.lives() != j.shepherd.lives()
	limit(pinTime, steady && couldFailOver && j.pins() && !j.ruled, "UNPROTECTED: %s cannot be paused, and its hold could fail over")
	limit(pinTime, steady && couldFailOver && j.writesMustPin(), "LATE WRITE: %s is seen writing, and its hold could fail over")
	limit(settleTime, steady && (couldResume || h.Contact != schema.ContactFresh), "STUCK: %s stays paused or late")
	limit(settleTime, steady && alone && f.processOf(h.Process) != j.decoy, "STUCK: the hold of %s does not move to a decoy")
	limit(settleTime, steady && alone && j.holds() && h.KeptBy() == "", "STUCK: the hold of %s does not name the rest of its job")
	limit(settleTime, steady && j.lacksAnchor(), "UNPROTECTED: %s has no anchor beside its node")
	f.judgeCalls(j, steady, limit)
	f.judgeScriptCalls(j, inContact, limit)

	now := time.Now()
	leader, nodeIsAway := f.leader(), j.host.node == nil || j.host.brokenLinks() == fateServers
	leaderWorks := leader != nil && !leader.hindered.affects(now, now)
	limit(settleTime, keeps && h.Contact == schema.ContactWatched && nodeIsAway && leaderWorks, "STUCK: the leader vouches for %s without its node")

	hostInContact := !j.host.hindered.affects(now, now) && !j.task.unreachable.affects(now, now)
	standsIn := w.stopStandIn != nil && !j.isMute() && j.stops == 0
	limit(settleTime, keeps && hostInContact && standsIn && couldResume, "STUCK: %s is paused, although its shepherd reaches the cluster")
	spared := w.isSpared() && j.reaper().runs()
	limit(settleTime, keeps && spared && w.tree.Rules.Paused && !w.pausedUnpinned, "KILLED: %s is paused in spite of a confirmed pin")

	isBeingSaved := j.saves && h.cause.GivesWay()
	mustEnd := !h.lost.IsZero() && !isBeingSaved
	ignoresLoss := inContact && mustEnd && j.works() && !f.useExcuse(survivorExcuses, j, h)
	limit(f.notice()+settleTime, ignoresLoss, "STUCK: %s has not followed the loss of its lock")
	limit(f.notice()+settleTime, inContact && j.keepsLockForNothing() && !awaitsEngine(), "STUCK: %s has no work left, and keeps its lock")

	isFree, isOverdue := false, false
	if inContact && j.waits() {
		holds := j.obstacles()
		isFree = f.couldBegin(j, holds)
		isOverdue = isFree || f.couldBegin(j, slices.DeleteFunc(holds, func(h *holdFate) bool { return !h.mayStay() }))
	}
	limit(settleTime, inContact && j.waits() && j.ignoresCancel(), "STUCK: %s waits, although an operator has cancelled it")
	limit(reactionTime, j.isInUnreportedDeadlock(), "WRONG NEWS: nobody is told of the deadlock of %s")
	limit(settleTime, isFree, "STUCK: %s waits, although its lock has room")
	limit(2*f.term+f.notice(), isOverdue, "STUCK: %s waits for a silent holder that should fail over")
}

// couldBegin reports whether the job would have no reason to wait if its lock had only these holds.
func (f *fates) couldBegin(j *fateJob, holds []*holdFate) bool {
	j.charge.holds = holds
	return j.fitsBeside(holds) && !f.useExcuse(waitExcuses, j, j.hold())
}

// engineExcuses let a job stay paused, or keep its lock after its end.
var engineExcuses = []excuse{
	{"reference/differences.md", "If the engine hangs or restarts, the lock stays held until the engine reports", func(j *fateJob, _ *holdFate) bool {
		return j.engineTrouble() && j.host.engineHangs > 0
	}},
}

// survivorExcuses let work go on after lockersh has tried to end it.
var survivorExcuses = []excuse{
	{guarantees, "it is root's below sudo, in uninterruptible sleep, or in a container whose engine hangs", func(j *fateJob, _ *holdFate) bool {
		return j.onlySurvivorsRun()
	}},
}

// countLook leaves out a reservation, which needs no contact.
func (f *fates) countLook(j *fateJob, inContact bool) {
	if j.reserves() && j.holds() {
		return
	}
	f.looks++
	if inContact {
		f.looksInContact++
	}
}

// keepsLockForNothing reports whether lockersh could release the hold of a command, and no guest needs it.
func (j *fateJob) keepsLockForNothing() bool {
	h := j.hold()
	isOver := !j.library && j.ended && !j.work.writes.pending
	return isOver && h.stands() && h.Suspended == nil && j.reaper().runs()
}

// lacksAnchor reports whether a kill of the process that the hold names would free the lock at once.
func (j *fateJob) lacksAnchor() bool {
	nodeRuns := j.host.node != nil
	return !j.library && nodeRuns && !slices.ContainsFunc(j.anchors, func(a *fateAnchor) bool { return a.isWatched() && a.owner.lives() })
}

// mayStay is false for a hold whose host is cut off, and which ends within the failover time of the site, with all its guests.
func (h *holdFate) mayStay() bool {
	j := h.job
	for _, guest := range j.host.holds {
		if guest.stands() && guest.Under() == h.Fence && guest.mayStay() {
			return true
		}
	}
	failsOver := j.terms.Failover == j.site.term && !h.Pin.Pinned && !h.Stranded()
	endsInSilence := (failsOver || j.lease) && h.Suspended == nil
	return !endsInSilence || j.host.brokenLinks() < fateServers
}

// close follows the faults. Each job must now get its turn, and each lock must come free. An operator helps only where
// the manual and lockctl why both ask for that.
func (f *fates) close() {
	calm := time.Now().Add(reconnectTime + settleTime + time.Second)
	f.watchUntil(func() bool { return time.Now().After(calm) || len(f.jobs) == 0 })
	for _, c := range f.unpauses { // a stop without an answer may have taken effect late
		f.tasks.Go(func() { f.submit(c) })
	}
	f.inspect(calm)
	patience, lines, moved := f.powerOffAfter()+f.notice()+2*time.Minute, 0, time.Now()
	for over := false; !over; {
		var left []*holdFate
		f.locked(func() {
			f.closing = true
			for _, fence := range slices.Sorted(maps.Keys(f.holds)) {
				if h := f.holds[fence]; h.stands() && h.job.gone {
					left = append(left, h)
				}
			}
			if count := len(f.jobs) + len(left); count != lines {
				lines, moved = count, time.Now()
			}
			switch {
			case time.Since(moved) < patience:
			case len(left) > 0:
				f.fail(left[0].job.lock, "STUCK: the hold of %s does not end", left[0].job)
			default:
				f.fail(f.jobs[0].lock, "STUCK: these jobs do not end: %v", f.jobs)
			}
			over = f.failure != nil || lines == 0
		})
		if time.Now().After(calm) {
			for _, h := range left {
				f.askWhy(h)
			}
		}
		next := time.Now().Add(time.Second)
		f.watchUntil(func() bool { return time.Now().After(next) })
	}
}

// askWhy judges a hold that has outlasted its job.
func (f *fates) askWhy(h *holdFate) {
	n, j := f.leadingNode(), h.job
	if n == nil {
		return
	}
	lock := ""
	f.locked(func() { lock = h.Locks[0] })
	why, err := n.Why(f.ctx, lock, "")
	f.locked(func() {
		i := slices.IndexFunc(why.Holders, func(o api.Holder) bool { return o.Fence == uint64(h.Fence) })
		isRecent := min(time.Since(j.vanished), time.Since(h.granted), time.Since(j.host.booted)) < reportTime
		isJustReported := h.orphaned // its last two seconds have begun; close demands its end
		if err != nil || i < 0 || isRecent || isJustReported || !h.stands() {
			return
		}
		endsByItself := f.useExcuse(delayExcuses, j, h)
		if endsByItself {
			return
		}
		told := why.Holders[i].Hold
		mayStay := f.useExcuse(stayExcuses, j, h)
		failsOver := told.Failover > 0 && !told.Pinned
		hasReason := explain.Wait(told) != "" || told.Suspended != nil || told.Unsure != "" || told.Reserved || failsOver
		switch {
		case !mayStay:
			f.fail(j.lock, "STUCK: %s has ended, and keeps its lock: %v", j, explain.States(told))
		case !hasReason:
			f.fail(j.lock, "STUCK: %s has ended, and why gives no reason for its hold: %v", j, explain.States(told))
		case why.Queue > 0 && h.needsPowerSwitch(): // close demands its end
		case explain.Stuck(told), told.Suspended != nil, told.Reserved, why.Queue == 0, j.terms.Failover > f.term, j.parent != nil:
			f.note(j.lock, "an operator frees the lock of %s", j)
			f.breakNow(h)
		}
	})
}

// delayExcuses let a hold outlast its job for a time, without an operator.
var delayExcuses = []excuse{
	{lockershPage, "The next job gets the lock after the last guest has gone", func(j *fateJob, h *holdFate) bool {
		return j.host.hasGuestsUnder(h)
	}},
	{guarantees, "at the end of the lease; after the limit and the [notice]", func(j *fateJob, h *holdFate) bool {
		leaseRuns := j.lease && h.isWithin(j.terms.Lease, h.renewed)
		limitRuns := j.has("hold") && h.Ending == nil && h.isWithin(j.request.HoldLimit, h.limitBegan())
		noticeRuns := h.Ending != nil && h.EndingTime() > 0 && h.isWithin(j.request.Notice+j.terms.Failover, h.toldLast)
		mayWait := j.terms.Failover <= j.site.term // otherwise the run would take too long
		timeRuns := leaseRuns || limitRuns || noticeRuns
		return mayWait && timeRuns
	}},
}

func (f *fates) hasGuestsUnder(parent *holdFate) bool {
	for _, h := range f.holds {
		if h.stands() && h.Under() == parent.Fence {
			return true
		}
	}
	return false
}

// isWithin reports whether the table may still be counting a time. It leaves outages out.
func (h *holdFate) isWithin(d time.Duration, from time.Time) bool {
	return h.job.host.outage.divideSince(from).clear < d+reconnectTime
}

// needsPowerSwitch reports whether the leader must switch the hold's host off for a waiter: see reference/lockerd.md.
func (h *holdFate) needsPowerSwitch() bool {
	j, host := h.job, h.job.host
	lost := 0
	for _, other := range host.hosts {
		if other.kernel == nil {
			lost++
		}
	}
	isKnown := slices.Contains(host.nodeBoots, j.wrapper.kernel.boot.ID()) && host.clone == nil
	isBound := h.Suspended == nil && !j.reserves() && !h.EndsBySilence()
	return host.powerSwitch && host.kernel == nil && isKnown && isBound && 3*lost <= len(host.hostsOf(serverHost, agentHost))
}

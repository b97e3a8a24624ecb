package simulation

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/request"
)

// This file has the promises to a job that has not begun: it gets its turn, in its order, and gives up only for a reason.
// Everything here needs f.mu.

// judgeBeginning checks that the work of a job is still wanted, and that its turn has come.
func (f *fates) judgeBeginning(j *fateJob) {
	switch {
	case slices.ContainsFunc(j.task.runs, (*fateJob).hasSucceeded):
		f.fail(j.lock, "RAN AGAIN: %s begins, although one of %v has finished its work", j, j.task.runs)
	case j.task.cancelled:
		f.fail(j.lock, "RAN AGAIN: %s begins, although its user has cancelled it", j)
	case j.ignoresCancel():
		f.fail(j.lock, "RAN AGAIN: %s begins, although an operator has cancelled it", j)
	}
	for _, r := range f.allJobs {
		if j.isRival(r) && j.isReplacedBy(r) {
			j.charge.newer = r
			f.demandExcuse(newestExcuses, j, j.hold(), "RAN AGAIN: %s begins, although a newer request has come before its grant", j)
		}
		if j.isRival(r) && j.repeats(r) {
			j.charge.ran = r
			f.demandExcuse(repeatExcuses, j, j.hold(), "RAN AGAIN: %s begins, although %s has done its work", j, r)
		}
	}
	f.judgeOrder(j)
	f.judgeTurn(j)
}

func (j *fateJob) hasSucceeded() bool { return j.finished && !j.flushFailed }

// hasRival looks at all other jobs that the lock has had.
func (j *fateJob) hasRival(condition func(*fateJob) bool) bool {
	return slices.ContainsFunc(j.host.allJobs, func(r *fateJob) bool { return j.isRival(r) && condition(r) })
}

func (j *fateJob) isRival(r *fateJob) bool { return r.lock == j.lock && r.task != j.task }

// askedBefore is true only if neither latency nor the drift of clocks can hide the order from the cluster.
func (j *fateJob) askedBefore(other *fateJob) bool {
	asked := j.task.asked
	margin := 50*time.Millisecond + 20*j.site.latency + time.Since(asked)/9
	if j.task.lackedTasks && other.task.lackedTasks && j.host == other.host { // one clock has measured both ages
		margin = min(margin, time.Second/2)
	}
	return other.task.asked.Sub(asked) > margin
}

// isOlderThan is true only if no fault can hide the order either.
func (j *fateJob) isOlderThan(other *fateJob) bool {
	return j.askedBefore(other) && !j.hinderedSince(j.task.asked)
}

// repeats has the rule of --once.
func (j *fateJob) repeats(r *fateJob) bool {
	return j.request.Once > 0 && j.sharesScheduleWith(r) && !r.began.IsZero() && r.fence() < j.fence()
}

// sharesScheduleWith reports whether a run of r keeps the call from running.
func (j *fateJob) sharesScheduleWith(r *fateJob) bool {
	mayBeSameJob := j.givenName() == "" || r.givenName() == "" || j.givenName() == r.givenName()
	return r.request.Once > 0 && mayBeSameJob
}

// isSameOnceJob reports whether a run of r, which shares the schedule, does the work of the call.
func (j *fateJob) isSameOnceJob(r *fateJob) bool {
	bothNamed := j.givenName() != "" && r.givenName() != ""
	areAlike := j.user() == r.user() && j.request.Command == r.request.Command && j.usesDo() == r.usesDo()
	// A pod may have a host name of its own, and the format before an upgrade ignores the arguments.
	isOtherLine := j.mayBeOtherLineThan(r) && !j.has("pod") && !r.has("pod") && j.host.upgradeAt == 0
	return bothNamed || areAlike && !isOtherLine
}

// mayBeOtherLineThan reports whether one host has made two calls with other arguments, and no names make them one job.
func (j *fateJob) mayBeOtherLineThan(r *fateJob) bool {
	bothNamed := j.givenName() != "" && r.givenName() != ""
	hasTestsArguments := j.has("program")
	differs := hasTestsArguments != r.has("program") || !hasTestsArguments && !slices.Equal(j.arguments(), r.arguments())
	return !bothNamed && j.host == r.host && differs
}

// mayBeSkippedBy reports whether a run of r does the work of the call.
func (j *fateJob) mayBeSkippedBy(r *fateJob) bool {
	return j.sharesScheduleWith(r) && j.isSameOnceJob(r)
}

// awaitsResult reports whether a skip must tell the call how the run has ended. Only before an upgrade does a running job skip a try.
func (j *fateJob) awaitsResult() bool { return !j.request.Try || j.host.upgradeAt == 0 }

// hasTimedOutBehindItsRun is true only if the table has seen the call give up while the run of its job held the lock.
func (j *fateJob) hasTimedOutBehindItsRun() bool {
	hasWaited := j.request.Once > 0 && !j.request.Retry && j.awaitsResult() && j.undisturbed() && j.isRefusedWith(locker.ErrTimeout)
	return hasWaited && j.hasRival(func(r *fateJob) bool {
		h := r.lastHold()
		outlastsWait := !h.over || h.ended.After(j.leftQueue)
		heldThen := h.job != nil && h.granted.Before(j.leftQueue) && outlastsWait
		return j.sharesScheduleWith(r) && j.isSameOnceJob(r) && heldThen
	})
}

// isToldOfSuccess reports whether the call was skipped with the status 0.
func (j *fateJob) isToldOfSuccess() bool { return errors.Is(j.charge.refusal, locker.ErrSkipped) }

// mayReportSuccess is true for finished work, and for a command that has obeyed a signal with the status 0.
func (j *fateJob) mayReportSuccess() bool {
	hasObeyed := j.signalled && j.work.obeyed
	return j.hasSucceeded() || j.lastHold().succeeded || hasObeyed
}

// mayLackSuccess is false while a run goes on in contact, and after the table has taken its success.
func (j *fateJob) mayLackSuccess() bool {
	h := j.lastHold()
	isSuccess := h.succeeded && h.cause == schema.CauseOwner
	hasFailed := h.over && !isSuccess
	return hasFailed || h.endedBySuspension || !j.undisturbed()
}

// repairs reports whether a job without --once may have made up for the run of r.
func (j *fateJob) repairs(r *fateJob) bool {
	isLater := r.lastHold().job != nil && r.lastHold().Fence < j.lastHold().Fence
	return j.request.Once == 0 && isLater && j.jobName() == r.jobName() && j.user() == r.user() && j.mayReportSuccess()
}

// repeatExcuses let a job with --once follow the run of its charge.
var repeatExcuses = []excuse{
	{lockctlPage, "forget runs of `--once`", func(j *fateJob, _ *holdFate) bool { return j.host.unscheduled[j.charge.ran] }},
	{lockershPage, "a run counts only when lockersh has reported the status 0", func(j *fateJob, _ *holdFate) bool {
		r := j.charge.ran
		h, hostIsUp := r.hold(), r.host.kernel == r.wrapper.kernel
		keptLock := h.lost.IsZero() || h.cause == schema.CauseProcessGone
		end, reliesOnNode := cmp.Or(r.vanished, time.Now()), !r.request.Retry && hasNode(r)
		triesBriefly := r.library || r.lease || r.hasReachedLimit() || reliesOnNode // no shepherd goes on with its release
		gaveUp := triesBriefly && r.task.hindered.affects(end.Add(-holder.ReleaseTime), end)
		couldReport := r.reportsStatus() && !r.cutShort && hostIsUp && !r.toldOfLoss && keptLock && !gaveUp
		mustCount := h.succeeded || r.hasSucceeded() && couldReport
		return j.request.Retry && !mustCount
	}},
}

// isReplacedBy has the rule of --newest.
func (j *fateJob) isReplacedBy(r *fateJob) bool {
	cameFirst := !r.task.arrived.IsZero() && r.task.arrived.Before(j.hold().granted)
	return j.request.Newest && r.request.Newest && j.competesWith(r) && cameFirst && j.askedBefore(r)
}

// newestExcuses let a job begin in spite of the newer request of its charge.
var newestExcuses = []excuse{
	{lockershPage, "if an interruption of a few seconds delays a request, it can count as newer than one that began meanwhile", func(j *fateJob, _ *holdFate) bool {
		const shortDelay = 5 * time.Second
		t, began := j.task, j.charge.newer.task.asked
		return began.Before(t.arrived) && t.arrived.Sub(t.asked) <= shortDelay && t.unreachable.wasSo(began, began)
	}},
}

func (j *fateJob) isSuperseded() bool {
	return j.request.Newest && j.hasRival(func(r *fateJob) bool { return r.request.Newest && !r.isOlderThan(j) })
}

// judgeOrder has the rule of first come, first served, for requests of a whole lock.
func (f *fates) judgeOrder(j *fateJob) {
	for _, r := range f.jobs {
		if !j.isRival(r) || !j.passes(r) {
			continue
		}
		j.charge.passed = r
		f.demandExcuse(passExcuses, j, j.hold(), "OVERTAKEN: %s begins before the earlier waiter %s", j, r)
	}
}

func (j *fateJob) passes(r *fateJob) bool {
	wantsIt := overlap(j.hold().Locks, r.locks())
	return j.wantsWholeLock() && r.wantsWholeLock() && wantsIt && r.isQueued() && r.askedBefore(j)
}

func (j *fateJob) wantsWholeLock() bool {
	return j.parent == nil && j.request.Slots == 0 && !j.request.Shared
}

// isQueued is false for --try, which takes no place, and for a waiter that has yet to hear that its time is over.
func (j *fateJob) isQueued() bool {
	isDropped := j.waitCause == schema.CauseReplaced || j.waitCause == schema.CauseUnfit || j.isDropped() // judgeRefusal asks for the reason
	hasAnswer := j.granted || j.skipped || j.task.cancelled || isDropped
	return j.waits() && !hasAnswer && !j.moved && !j.request.Try && !j.hasWaitedEnough()
}

// hasWaitedEnough allows for the drift of clocks.
func (j *fateJob) hasWaitedEnough() bool {
	limit := j.request.WaitLimit
	return limit > 0 && time.Since(j.task.asked) >= limit*9/10
}

func overlap[T comparable](a, b []T) bool {
	return slices.ContainsFunc(a, func(each T) bool { return slices.Contains(b, each) })
}

// passExcuses let a job pass the waiter of its charge.
var passExcuses = []excuse{
	getsLockBack,
	{checkpointPage, "such a waiter gets the job's exclusive lock before other waiters", func(j *fateJob, _ *holdFate) bool { return j.mayContinue() }},
	{guarantees, "unless they give a [priority](lockersh.md#priorities)", func(j *fateJob, _ *holdFate) bool {
		return j.request.Priority > j.charge.passed.request.Priority && j.mayUsePriority()
	}},
	{"guides/pools.md", "A job joins the line only while its user has less than an equal portion", func(j *fateJob, _ *holdFate) bool {
		return j.charge.passed.mayHaveBeenDeferred()
	}},
	{lockershPage, "[drop older waiters](../guides/pools.md#newest-wins) that gave one of these options", func(j *fateJob, _ *holdFate) bool {
		return j.request.Newest
	}},
	{guarantees, "A waiter that is stopped when its turn comes does not get the lock", func(j *fateJob, h *holdFate) bool {
		r := j.charge.passed
		return r.task.stood.affects(r.task.asked, h.granted) || r.cutShort
	}},
	{guarantees, "Their place is kept for 30 s, but later waiters may pass them meanwhile", func(j *fateJob, h *holdFate) bool {
		r := j.charge.passed
		return r.task.unreachable.affects(r.task.asked, h.granted)
	}},
	{"guides/hosts.md", "Their requests keep their places, but jobs of other hosts pass them", func(j *fateJob, h *holdFate) bool {
		return j.charge.passed.host.drained.wasSo(h.granted, h.granted)
	}},
	{lockctlPage, "Others pass it, also in its other locks", func(j *fateJob, h *holdFate) bool {
		return j.charge.passed.lacksSlots(h.granted, h.granted) && !slices.Contains(h.Locks, j.lock)
	}},
	{checkpointPage, "So another waiting host continues the job, or this one does later", func(j *fateJob, _ *holdFate) bool {
		return j.charge.passed.task.stoodAside
	}},
	{"reference/kernels.md", "It asks again with its old place when there is room", func(j *fateJob, _ *holdFate) bool {
		r := j.charge.passed // it has its place again when all such jobs have had time to return
		othersWereGone := !j.hasRival(func(o *fateJob) bool { return !o.task.lackedTasks && !o.endedBefore(r.task.lastLack) })
		haveGathered := j.task.lackedTasks && j.host == r.host && othersWereGone && j.request.WaitLimit == 0
		return r.task.lackedTasks && !haveGathered
	}},
	{lockershPage, "to a higher priority, or to `lockctl drain --move`. With `--checkpoint`, this is no loss", func(j *fateJob, h *holdFate) bool {
		runs := j.charge.passed.task.runs // it asks again only after its release
		return len(runs) > 0 && !runs[len(runs)-1].endedBefore(h.granted.Add(-time.Second))
	}},
}

// waitExcuses let a job in contact wait, although it fits beside the holds of its charge.
var waitExcuses = []excuse{
	{"guides/hosts.md", "stops the grants of one name, of a prefix", func(j *fateJob, _ *holdFate) bool {
		return j.wasPaused(time.Now(), time.Now()) && !j.fits(j.presentLoads(j.charge.holds))
	}},
	{"guides/hosts.md", "A *drain* stops all grants to the jobs of one host", func(j *fateJob, _ *holdFate) bool {
		return j.isDrained()
	}},
	{lockctlPage, "a request for more slots than are left, or for the whole pool | It waits", func(j *fateJob, _ *holdFate) bool {
		return !j.fits(j.loadsWithStops(j.charge.holds, time.Now(), time.Now()))
	}},
	{"guides/pools.md", "A waiter whose user is at this cap keeps its place", func(j *fateJob, _ *holdFate) bool {
		return j.isAtCap(j.charge.holds) && !j.fits(j.presentLoads(j.charge.holds))
	}},
	{"guides/pools.md", "The cap keeps room for each user's first waiter", func(j *fateJob, _ *holdFate) bool {
		return j.mayLeaveRoom(j.charge.holds) && !j.fits(j.loadsWithKeptRoom(j.charge.holds))
	}},
	{"guides/pools.md", "a small request waits behind an earlier large one", func(j *fateJob, _ *holdFate) bool {
		return j.waitsInLine(j.charge.holds)
	}},
	{"reference/kernels.md", "If they are missing at the grant, lockersh gives the lock back", func(j *fateJob, _ *holdFate) bool {
		return j.host.lacksTasks > 0 && j.task.lackedTasks
	}},
	{checkpointPage, "frees the lock, and asks for it again after 2 s to a minute", func(j *fateJob, _ *holdFate) bool {
		runs := j.task.runs
		return j.task.stoodAside && len(runs) > 0 && time.Since(runs[len(runs)-1].began) < time.Minute+settleTime
	}},
	{lockershPage, "While the host's agent restarts, `--for` waits", func(j *fateJob, _ *holdFate) bool {
		isGranted := j.hasHad(func(h *holdFate) bool { return h.stands() && time.Since(h.granted) <= nodeRestartTime })
		return j.has("for") && isGranted && j.host.away.affects(time.Now(), time.Now())
	}},
	{lockershPage, "`--timeout` ends the refresh of `--files` only if the server has stopped answering", func(j *fateJob, _ *holdFate) bool {
		return j.granted && j.has("files") && j.host.filerHangs > 0
	}},
}

// judgeRefusal checks that a job which gives up before its start has a reason.
func (f *fates) judgeRefusal(j *fateJob, err error) {
	j.charge.refusal = err
	f.demandExcuse(refusalExcuses, j, j.hold(), "NOT RUN: %s has given up without a reason: %v", j, err)
}

func (j *fateJob) isRefusedWith(targets ...error) bool {
	if errors.As(j.charge.refusal, new(*locker.RunFailedError)) {
		return slices.Contains(targets, locker.ErrSkipped)
	}
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(j.charge.refusal, target) })
}

// hasHad reports whether some hold of the job meets a condition. A client may give a grant back before its job has heard of it.
func (j *fateJob) hasHad(condition func(*holdFate) bool) bool {
	for _, h := range j.host.holds {
		if h.job == j && condition(h) {
			return true
		}
	}
	return false
}

// hasMetObstacle reports whether the lock may have been busy since the job has asked.
func (j *fateJob) hasMetObstacle() bool {
	asked := j.task.asked
	isInTheWay := func(r *fateJob) bool {
		mayLinger := !r.undisturbed() && !r.isForgottenAt(asked)
		return !r.endedBefore(asked) || mayLinger || r.hasHad(func(h *holdFate) bool { return !h.over || !h.ended.Before(asked) })
	}
	return j.hasRival(isInTheWay) || j.host.drained.wasSo(asked, time.Now()) || j.lacksSlots(asked, time.Now()) || j.wasPaused(asked, time.Now())
}

// connectPatience is how long a client tries to reach a server.
const connectPatience = 90 * time.Second

// refusalExcuses let a job give up with the error of its charge.
var refusalExcuses = []excuse{
	isCancelled, failsOnDeadlock,
	{"guides/pools.md", "A pool with `--max-hold` refuses a job whose `--hold` is missing or longer", func(j *fateJob, _ *holdFate) bool {
		arrived := j.task.asked.Add(time.Second + time.Since(j.task.asked)/9) // as the table dates a later request
		if j.hinderedSince(j.task.asked) {
			arrived = time.Now()
		}
		return j.isRefusedWith(locker.ErrRefused) && j.exceedsMaxHold(func(l *timeline) bool { return l.wasSo(j.task.asked, arrived) })
	}},
	{statusesPage, "signal n ended the command, or it ended the program itself during the wait for an answer", func(j *fateJob, _ *holdFate) bool {
		return j.task.cancelled && j.isRefusedWith(context.Canceled)
	}},
	{statusesPage, "has left no room to start the command", func(j *fateJob, _ *holdFate) bool {
		return j.task.lackedTasks && j.isRefusedWith(errNoTasks)
	}},
	{lockershPage, "by default, and with `--once --try` | after 90 s", func(j *fateJob, _ *holdFate) bool {
		return j.isRefusedWith(locker.ErrNoServer) && j.task.hindered.divideLast(connectPatience).longestClear < reconnectTime
	}},
	{lockershPage, "`--try` or `-n` | after 5 s", func(j *fateJob, _ *holdFate) bool {
		isHasty := j.request.Try && j.request.Once == 0
		return j.isRefusedWith(locker.ErrNoServer) && isHasty && j.task.hindered.divideLast(5*time.Second).clear == 0
	}},
	{lockershPage, "try all servers N times, with this delay between the tries", func(j *fateJob, _ *holdFate) bool {
		return j.isRefusedWith(locker.ErrNoServer) && j.has("connect-tries") && j.hinderedSince(time.Now())
	}},
	{lockershPage, "[give up](#waiting) at once, or after this time", func(j *fateJob, _ *holdFate) bool {
		isDue := j.request.Try || j.hasWaitedEnough()
		hasCause := j.hasMetObstacle() || j.hinderedSince(j.task.asked)
		return j.isRefusedWith(locker.ErrBusy, locker.ErrTimeout) && isDue && hasCause
	}},
	{lockershPage, "[skip the command](#once-per-schedule) if another run began within this time", func(j *fateJob, _ *holdFate) bool {
		return j.isRefusedWith(locker.ErrSkipped) && j.hasRival(func(r *fateJob) bool {
			grantCounts := !j.request.Retry && (r.granted || !r.began.IsZero())
			switch {
			case !j.mayBeSkippedBy(r):
				return false
			case !j.awaitsResult():
				return r.finished || grantCounts
			case j.isToldOfSuccess():
				return r.mayReportSuccess()
			}
			return grantCounts && r.mayLackSuccess()
		})
	}},
	{"guides/once.md", "Its success satisfies the check, and counts as the result of the failed run", func(j *fateJob, _ *holdFate) bool {
		return j.isToldOfSuccess() && j.hasRival(func(r *fateJob) bool {
			return j.mayBeSkippedBy(r) && r.hasRival(func(repair *fateJob) bool { return repair.repairs(r) })
		})
	}},
	{statusesPage, "`--once` has met the run of [another program or user]", func(j *fateJob, _ *holdFate) bool {
		return j.request.Once > 0 && j.isRefusedWith(locker.ErrRefused) && j.hasRival(func(r *fateJob) bool {
			mayBeOtherJob := !j.isSameOnceJob(r) || j.mayBeOtherLineThan(r)
			return j.sharesScheduleWith(r) && mayBeOtherJob && r.lastHold().job != nil
		})
	}},
	{lockershPage, "A run counts from the grant, so the job may not run at all if its host dies just then", func(j *fateJob, _ *holdFate) bool {
		hasUnusedGrant := func(r *fateJob) bool {
			return j.mayBeSkippedBy(r) && !r.undisturbed() && r.hasHad(func(*holdFate) bool { return true })
		}
		isFalseSuccess := j.awaitsResult() && j.isToldOfSuccess()
		isSkipped := j.isRefusedWith(locker.ErrSkipped) && !isFalseSuccess
		return isSkipped && (hasUnusedGrant(j) || j.hasRival(hasUnusedGrant))
	}},
	{statusesPage, "has come, and the command was not run", func(j *fateJob, _ *holdFate) bool {
		return j.isRefusedWith(locker.ErrReplaced, locker.ErrLost, request.ErrGrantEnded) && j.isSuperseded()
	}},
	{statusesPage, "the [lock was lost](lockersh.md#when-the-lock-is-lost), also to a newer job", func(j *fateJob, _ *holdFate) bool {
		isLost := j.hasHad(func(h *holdFate) bool { return !h.lost.IsZero() })
		lacksRenewal := j.mayLoseLease() || j.isWarnedByRule()
		timeIsOver := j.granted && (lacksRenewal || j.hasReachedLimit())
		return j.isRefusedWith(locker.ErrLost, locker.ErrStale, errLate, request.ErrGrantEnded) && (isLost || timeIsOver)
	}},
	{lockershPage, "A job pauses when no server has answered for three quarters of its failover time", func(j *fateJob, _ *holdFate) bool {
		term := j.terms.Failover
		return j.isRefusedWith(errLate) && j.failover && j.task.hindered.divideLast(term).longestAffected >= term*4/10
	}},
	{statusesPage, "the program itself failed; its message says why", func(j *fateJob, _ *holdFate) bool {
		return j.shepherdKilled && j.isRefusedWith(errNoShepherd, locker.ErrLost, locker.ErrRefused)
	}},
	{lockershPage, "`--for` waits for it for up to 30 s", func(j *fateJob, _ *holdFate) bool {
		nodeIsAway := j.host.hindered.divideLast(nodeRestartTime).longestClear < reconnectTime
		return j.isRefusedWith(errUnwatched) && (nodeIsAway || j.task.hindered.divideLast(nodeRestartTime).longestClear < reconnectTime)
	}},
	{lockershPage, "or if that hold is ending, as after a break or at its time limit", func(j *fateJob, _ *holdFate) bool {
		isEnding := j.hasHad(func(h *holdFate) bool { return !h.lost.IsZero() }) // the answer with its grant has not arrived
		return j.isRefusedWith(locker.ErrRefused) && j.has("for") && isEnding
	}},
	{lockershPage, "To get that time, give `--notice` yourself. This needs a node on the host", func(j *fateJob, _ *holdFate) bool {
		now := time.Now()
		lacksNode := j.host.hindered.affects(now, now) || j.hinderedSince(now)
		return j.isRefusedWith(errUnwatched) && j.has("hold") && lacksNode
	}},
	{"guides/pools.md", "A request for more than the cap is refused, and so is one for the whole pool", func(j *fateJob, _ *holdFate) bool {
		return j.isRefusedWith(locker.ErrRefused) && j.lender() == nil && j.size() > j.lowestCap(j.task.asked)
	}},
	{statusesPage, "the ticket is stale", func(j *fateJob, _ *holdFate) bool {
		isStale := j.isRefusedWith(locker.ErrStale) && !j.hasHad((*holdFate).stands)
		isRefused := isStale || j.isRefusedWith(locker.ErrLost, request.ErrGrantEnded)
		return isRefused && j.hasLostParent()
	}},
	{lockershPage, "but not on a drained host", func(j *fateJob, _ *holdFate) bool {
		namesDrain := j.isRefusedWith(locker.ErrRefused) && strings.Contains(j.charge.refusal.Error(), "is drained")
		return j.has("ticket") && namesDrain && j.host.drained.wasSo(j.task.asked, time.Now())
	}},
	{lockctlPage, "A job without `--take` would get all slots, and is refused", func(j *fateJob, _ *holdFate) bool {
		lender := j.lender()
		if lender == nil || !lender.reserves() || j.takesSlots() {
			return false
		}
		stopped := j.stoppedSlots(j.task.asked, time.Now())
		hasStoppedSlot := overlap(lender.grant.Slots, stopped) || !lender.takesSlots() && len(stopped) > 0
		return j.isRefusedWith(locker.ErrRefused) && hasStoppedSlot
	}},
	{lockershPage, "A request that does not fit each lock that it names is refused", func(j *fateJob, _ *holdFate) bool {
		return j.parent != nil && j.isRefusedWith(locker.ErrRefused) && int(j.request.Take) > len(j.parent.grant.Slots)
	}},
}

package simulation

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/rules/request"
)

// This file has the promises to a job that has not begun: it gets its turn, in its order, and gives up only for a reason.
// Everything here needs f.mu.

// judgeBeginning checks that the work of a job is still wanted, and that its turn has come. If its hold has
// ended before, judgeWork has the word.
func (f *fates) judgeBeginning(j *fateJob) {
	switch {
	case slices.ContainsFunc(j.task.runs, (*fateJob).hasSucceeded):
		f.fail(j.lock, "RAN AGAIN: %s begins, although one of %v has finished its work", j, j.task.runs)
	case j.task.cancelled:
		f.fail(j.lock, "RAN AGAIN: %s begins, although its user has cancelled it", j)
	case j.moved, j.hold().over:
	case j.hasRival(j.isDoneBy):
		f.fail(j.lock, "RAN AGAIN: %s begins, although another job has done its work", j)
	default:
		f.judgeOrder(j)
	}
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

// isDoneBy has the rules of --once and --newest.
func (j *fateJob) isDoneBy(r *fateJob) bool {
	o := &j.request
	if r.began.IsZero() || r.fence() > j.fence() {
		return false
	}
	keptLock := r.hold().lost.IsZero() || r.hold().cause == fsm.CauseProcessGone
	couldReport := !r.cutShort && !r.library && !r.lease && r.host.kernel == r.wrapper.kernel && !r.toldOfLoss && keptLock
	successCounts := r.hasSucceeded() && couldReport && r.request.Retry
	grantCounts := !o.Retry && !r.request.Retry && r.undisturbed()
	bothOnce := o.Once > 0 && r.request.Once > 0
	superseded := o.Newest && r.request.Newest && len(j.task.runs) == 0 && j.isOlderThan(r)
	counts := successCounts || grantCounts
	return bothOnce && counts || superseded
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
		excused := f.useExcuse(passExcuses, j, j.hold())
		if !excused {
			f.fail(j.lock, "OVERTAKEN: %s begins before the earlier waiter %s", j, r)
		}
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
	hasAnswer := j.granted || j.skipped || j.task.cancelled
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
	{guarantees, "unless they give a [priority](lockersh.md#priorities)", func(j *fateJob, _ *holdFate) bool {
		return j.request.Priority > j.charge.passed.request.Priority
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
	{"guides/hosts.md", "Their requests keep their places, but jobs of other hosts pass them", func(j *fateJob, _ *holdFate) bool {
		return j.charge.passed.host.drained
	}},
	{"reference/checkpoint.md", "So another waiting host continues the job, or this one does later", func(j *fateJob, _ *holdFate) bool {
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

// waitExcuses let a job in contact wait for a lock that it could have.
var waitExcuses = []excuse{
	{"guides/hosts.md", "A *drain* stops all grants to the jobs of one host", func(j *fateJob, _ *holdFate) bool {
		return j.host.drained && !j.host.closing
	}},
	{"reference/lockctl.md", "a request for more slots than are left, or for the whole pool | It waits", func(j *fateJob, _ *holdFate) bool {
		return j.hasStoppedSlots() && !j.host.closing
	}},
	{"reference/kernels.md", "If they are missing at the grant, lockersh gives the lock back", func(j *fateJob, _ *holdFate) bool {
		return j.host.lacksTasks > 0 && j.task.lackedTasks
	}},
	{"reference/checkpoint.md", "frees the lock, and asks for it again after 2 s to a minute", func(j *fateJob, _ *holdFate) bool {
		runs := j.task.runs
		return j.task.stoodAside && len(runs) > 0 && time.Since(runs[len(runs)-1].began) < time.Minute+settleTime
	}},
	{lockershPage, "`--timeout` ends the refresh of `--files` only if the server has stopped answering", func(j *fateJob, _ *holdFate) bool {
		return j.granted && j.has("files") && j.host.filerHangs > 0
	}},
}

// judgeRefusal checks that a job which gives up before its start has a reason.
func (f *fates) judgeRefusal(j *fateJob, err error) {
	j.charge.refusal = err
	excused := f.useExcuse(refusalExcuses, j, j.hold())
	if !excused {
		f.fail(j.lock, "NOT RUN: %s has given up without a reason: %v", j, err)
	}
}

func (j *fateJob) isRefusedWith(targets ...error) bool {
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
		mayLinger := !r.undisturbed() && !r.endedBefore(asked.Add(-forgetTime))
		return !r.endedBefore(asked) || mayLinger || r.hasHad(func(h *holdFate) bool { return !h.over || !h.ended.Before(asked) })
	}
	return j.hasRival(isInTheWay) || j.host.drained || j.hasStoppedSlots()
}

// connectPatience is how long a client tries to reach a server.
const connectPatience = 90 * time.Second

// refusalExcuses let a job give up with the error of its charge.
var refusalExcuses = []excuse{
	{statusesPage, "signal n ended the command, or it ended the program itself during the wait for an answer", func(j *fateJob, _ *holdFate) bool {
		return j.task.cancelled && j.isRefusedWith(context.Canceled)
	}},
	{statusesPage, "has left no room to start the command", func(j *fateJob, _ *holdFate) bool {
		return j.task.lackedTasks && j.isRefusedWith(errNoTasks)
	}},
	{lockershPage, "by default, and with `--once --try` | after 90 s", func(j *fateJob, _ *holdFate) bool {
		return j.isRefusedWith(client.ErrNoServer) && j.task.hindered.divideLast(connectPatience).longestClear < reconnectTime
	}},
	{lockershPage, "`--try` or `-n` | after 5 s", func(j *fateJob, _ *holdFate) bool {
		isHasty := j.request.Try && j.request.Once == 0
		return j.isRefusedWith(client.ErrNoServer) && isHasty && j.task.hindered.divideLast(5*time.Second).clear == 0
	}},
	{lockershPage, "try all servers N times, with this delay between the tries", func(j *fateJob, _ *holdFate) bool {
		return j.isRefusedWith(client.ErrNoServer) && j.has("connect-tries") && j.hinderedSince(time.Now())
	}},
	{lockershPage, "[give up](#waiting) at once, or after this time", func(j *fateJob, _ *holdFate) bool {
		isDue := j.request.Try || j.hasWaitedEnough()
		hasCause := j.hasMetObstacle() || j.hinderedSince(j.task.asked)
		return j.isRefusedWith(client.ErrBusy, client.ErrTimeout) && isDue && hasCause
	}},
	{lockershPage, "[skip the command](#once-per-schedule) if another run began within this time", func(j *fateJob, _ *holdFate) bool {
		return j.isRefusedWith(client.ErrSkipped) && j.hasRival(func(r *fateJob) bool {
			grantCounts := !j.request.Retry && (r.granted || !r.began.IsZero())
			return r.request.Once > 0 && (r.finished || grantCounts)
		})
	}},
	{lockershPage, "A run counts from the grant, so the job may not run at all if its host dies just then", func(j *fateJob, _ *holdFate) bool {
		hasUnusedGrant := func(r *fateJob) bool {
			return r.request.Once > 0 && !r.undisturbed() && r.hasHad(func(*holdFate) bool { return true })
		}
		return j.isRefusedWith(client.ErrSkipped) && (hasUnusedGrant(j) || j.hasRival(hasUnusedGrant))
	}},
	{statusesPage, "has come, and the command was not run", func(j *fateJob, _ *holdFate) bool {
		return j.isRefusedWith(client.ErrReplaced, client.ErrLost, request.ErrGrantEnded) && j.isSuperseded()
	}},
	{statusesPage, "the [lock was lost](lockersh.md#when-the-lock-is-lost), also to a newer job", func(j *fateJob, _ *holdFate) bool {
		isLost := j.hasHad(func(h *holdFate) bool { return !h.lost.IsZero() })
		timeIsOver := j.granted && (j.mayLoseLease() || j.hasReachedLimit())
		return j.isRefusedWith(client.ErrLost, client.ErrStale, errLate, request.ErrGrantEnded) && (isLost || timeIsOver)
	}},
	{lockershPage, "A job pauses when no server has answered for three quarters of its failover time", func(j *fateJob, _ *holdFate) bool {
		term := j.terms.Failover
		return j.isRefusedWith(errLate) && j.failover && j.task.hindered.divideLast(term).longestAffected >= term*4/10
	}},
	{statusesPage, "the program itself failed; its message says why", func(j *fateJob, _ *holdFate) bool {
		return j.shepherdKilled && j.isRefusedWith(errNoShepherd, client.ErrLost, client.ErrRefused)
	}},
	{lockershPage, "`--for` waits for it for up to 30 s", func(j *fateJob, _ *holdFate) bool {
		nodeIsAway := j.host.hindered.divideLast(nodeRestartTime).longestClear < reconnectTime
		return j.isRefusedWith(errUnwatched) && (nodeIsAway || j.task.hindered.divideLast(nodeRestartTime).longestClear < reconnectTime)
	}},
	{"guides/pools.md", "A request for more than the cap is refused, and so is one for the whole pool", func(j *fateJob, _ *holdFate) bool {
		return j.isRefusedWith(client.ErrRefused) && j.hasHadCap() && j.request.Take != 1
	}},
	{statusesPage, "the ticket is stale", func(j *fateJob, _ *holdFate) bool {
		isStale := j.isRefusedWith(client.ErrStale) && !j.hasHad((*holdFate).stands)
		isRefused := isStale || j.isRefusedWith(client.ErrLost, request.ErrGrantEnded) || !j.granted
		return isRefused && j.hasLostParent()
	}},
	{lockershPage, "but not on a drained host. See also [stopped slots]", func(j *fateJob, _ *holdFate) bool {
		isHeldBack := j.host.drained || j.hasStoppedSlots()
		return j.has("ticket") && !j.granted && isHeldBack
	}},
	{lockershPage, "A request that does not fit each lock that it names is refused", func(j *fateJob, _ *holdFate) bool {
		return j.parent != nil && j.isRefusedWith(client.ErrRefused) && int(j.request.Take) > len(j.parent.grant.Slots)
	}},
}

package simulation

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/jobs"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

// This file compares lockctl jobs --lock LOCK --job NAME --check with the work that the calls of that name have done.
// The check must alarm if some work is undone, and no later call of the same user has done it. Calls without a name
// are one job if they repeat each other exactly. All but monitorResults needs f.mu.

// A jobKey tells the jobs apart. It has either a name, or the result of fateJob.unnamedCall.
type jobKey struct{ lock, name, call string }

// A judgedJob has the calls of one job under one lock, in the order of their ends.
type judgedJob struct {
	jobKey
	calls []*fateJob
}

// arguments are often equal among the jobs without a name, so that some repeat others.
func (j *fateJob) arguments() []string {
	if j.jobName() == "" {
		return []string{"work", j.request.Command}
	}
	return []string{"work", fmt.Sprint(j.plan.dice, j.plan.length)}
}

// unnamedCall describes a job without a name as far as lockctl jobs shows it. It is "" for a job with a name.
func (j *fateJob) unnamedCall() string {
	if j.jobName() != "" {
		return ""
	}
	return fmt.Sprintln(j.firstAttempt().host, j.user(), j.request.Command)
}

// firstAttempt differs from j if the job has asked again, or was moved.
func (j *fateJob) firstAttempt() *fateJob {
	return j.host.allJobs[slices.IndexFunc(j.host.allJobs, func(r *fateJob) bool { return r.holderKind == j.holderKind })]
}

// isShownAs compares a call without a name with a failure in the list of jobs.
func (j *fateJob) isShownAs(r api.Record) bool {
	if r.Fence != 0 {
		return j.host.holds[schema.Fence(r.Fence)].job == j
	}
	return r.Job == "" && j.unnamedCall() == fmt.Sprintln(r.Host, r.User, r.Command)
}

// hasResults is false for the holds that are no jobs: those of programs and reservations without a name.
func (j *fateJob) hasResults() bool { return j.jobName() != "" || !j.has("program") && !j.reserves() }

// ownPart drops from an answer all that concerns other jobs. No filter of lockctl selects a job without a name.
func (n *judgedJob) ownPart(all api.Jobs) api.Jobs {
	if n.name != "" {
		return all
	}
	var own api.Job
	for _, j := range all.Jobs {
		for _, open := range j.Open {
			if slices.ContainsFunc(n.calls, func(c *fateJob) bool { return c.isShownAs(open.Last) }) {
				own.Open, own.OpenFailures = append(own.Open, open), j.OpenFailures
			}
		}
	}
	return api.Jobs{Jobs: []api.Job{own}}
}

// jobName returns the given or implied name, or "".
func (j *fateJob) jobName() string {
	o := &j.request
	standsForOthers := o.Once > 0 || o.Newest || j.saves
	if j.givenName() == "" && standsForOthers && !j.has("program") {
		return j.locks()[0]
	}
	return j.givenName()
}

// redoes reports whether the call does the work of an earlier one with its name. An implied name needs the same
// program too. But --for has none, so a given name is enough to repeat it.
func (j *fateJob) redoes(r *fateJob) bool {
	if j.jobName() == "" {
		return j.firstAttempt() == r.firstAttempt() || slices.Equal(j.locks(), r.locks())
	}
	isSameProgram := j.request.Command == r.request.Command
	isNameEnough := j.givenName() != "" && (r.givenName() != "" || r.request.Command == "")
	return j.user() == r.user() && (isSameProgram || isNameEnough)
}

// hasDoneItsWork is false for a call that has never begun.
func (j *fateJob) hasDoneItsWork() bool { return j.hasSucceeded() && !j.noRun }

// isUnwanted is true for a call whose work somebody else does, or that its user would rather not wait for.
func (j *fateJob) isUnwanted() bool {
	newer := j.host.allJobs[slices.Index(j.host.allJobs, j)+1:]
	hasNext := slices.ContainsFunc(newer, func(next *fateJob) bool { return next.task == j.task })
	isDropped := j.skipped || j.waitCause == schema.CauseCancelled || j.waitCause == schema.CauseReplaced || j.isRefusedWith(locker.ErrSkipped, locker.ErrReplaced, locker.ErrBusy)
	asksAgain := j.noRun && hasNext
	neverBegins := j.began.IsZero() && (isDropped || j.hasTimedOutBehindItsRun())
	return neverBegins || asksAgain
}

// lastHold returns the zero value for a call that has never had one.
func (j *fateJob) lastHold() *holdFate {
	last := &noHold
	for _, h := range j.host.holds {
		if h.job == j && h.Fence > last.Fence {
			last = h
		}
	}
	return last
}

// closedAt returns when the cluster has last heard of the call.
func (j *fateJob) closedAt() time.Time {
	if j.began.IsZero() {
		return later(later(j.vanished, j.leftQueue), later(j.foundLost, j.lastHold().ended))
	}
	return j.hold().ended
}

// noteLostWaiters is needed because a waiter that was passed over has no event when its node gives it up.
func (f *fates) noteLostWaiters(m *fsm.Machine, e schema.Entry) {
	for _, p := range e.Proposals {
		c, _ := p.Command.(schema.GiveUp)
		isRecord := func(r *jobs.Result) bool { return r.Request != 0 && r.Failure.Owner == c.Owner }
		if !c.Lost || !slices.ContainsFunc(m.Results(c.Locks[0]), isRecord) {
			continue
		}
		for _, j := range f.allJobs {
			isSameJob := j.host.name == c.Host && j.jobName() == c.Call.Name && overlap(j.locks(), c.Locks) // programs share their owner
			if j.owner == c.Owner && isSameJob {
				j.foundLost = time.Now()
			}
		}
	}
}

// noteFailedCall goes by the owner, because the event has no process if the waiter has left the queue before.
func (f *fates) noteFailedCall(e schema.Event) {
	for _, j := range f.allJobs {
		if j.owner == e.Owner && !j.has("program") {
			j.endsAtReports = append(j.endsAtReports, f.countEnded())
			j.reportArrived = time.Now()
		}
	}
}

// isLaterJob is false for a run that began before the call had failed, and ended before the first report of that failure
// arrived. Only "a later job" has to close a failure.
func (j *fateJob) isLaterJob(failed *fateJob) bool {
	isReportedLate := len(failed.endsAtReports) > 0 && j.hold().endsBefore < failed.endsAtReports[0]
	return !isReportedLate || !j.began.Before(failed.vanished)
}

// endsAfterReportOf reports whether the table has ended the run when it already had the failure of a call. The
// process of that call may have exited later, or at the same instant.
func (j *fateJob) endsAfterReportOf(failed *fateJob) bool {
	return len(failed.endsAtReports) > 0 && j.hold().endsBefore >= slices.Max(failed.endsAtReports)
}

// isSpare reports whether the call only waits to replace a running job.
func (j *fateJob) isSpare() bool { return j.request.Standby || j.request.Retry || j.saves }

// latestDate bounds the table's date of a call. The table goes by the age that the client states, so each delay of a
// message makes the call younger.
func (j *fateJob) latestDate() time.Time {
	latest := j.closedAt()
	if j.undisturbed() {
		latest = earlier(latest, j.task.asked.Add(hopsToNode*j.host.latency))
	}
	return latest.Add(tick)
}

// earliestDate is the other bound. A clock that runs fast makes the call older while it waits.
func (j *fateJob) earliestDate() time.Time {
	waited := later(j.lastHold().granted, j.task.asked).Sub(j.task.asked)
	return j.task.asked.Add(-time.Duration(float64(waited) * max(j.host.rate-1, 0)))
}

// isOlderCallThan is true only if no delay can make the table see two calls in the other order.
func (j *fateJob) isOlderCallThan(r *fateJob) bool { return j.latestDate().Before(r.task.asked) }

// earliestFailure bounds the table's date of a call's failure.
func (j *fateJob) earliestFailure() time.Time {
	return earlier(j.vanished, j.closedAt()).Add(-j.lastHold().lateness)
}

// follows says whether a run is new enough to close the failure of another call. A call that was granted and
// has not begun may have failed as a run, or as a wait.
func (j *fateJob) follows(failed *fateJob) (may, must bool) {
	h := failed.lastHold()
	byFence := h.Fence < j.lastHold().Fence
	may, must = byFence, byFence
	if failed.began.IsZero() || failed.noRun {
		mayBeOlderRun := h.job != nil && byFence
		may = failed.isSpare() || !j.isOlderCallThan(failed) || mayBeOlderRun
		must = byFence && (failed.isSpare() || failed.latestDate().Before(j.earliestDate()))
	}
	first := j.firstAttempt()
	continues := j.moved && first == failed.firstAttempt()
	if j.jobName() == "" && !continues { // it needs "a call that begins after the failure"
		may = may && !j.latestDate().Before(failed.earliestFailure())
		must = must && first.earliestDate().After(later(failed.closedAt(), failed.reportArrived).Add(tick))
	}
	return may, must && j.provesEnoughFor(failed)
}

// provesEnoughFor is false if the cluster cannot tell the end of a call without a status from a death. Without a
// name, such an end closes only a lost grant of the same call.
func (j *fateJob) provesEnoughFor(failed *fateJob) bool {
	switch {
	case j.reportsStatus():
		return true
	case j.jobName() == "":
		mayClose := j.hold().succeeded || j.firstAttempt() == failed.firstAttempt()
		return mayClose && !failed.lastHold().hasEndedBadly()
	}
	mayBeOtherProcess := j.wrapper.observation == notSeen
	return j.releases || !mayBeOtherProcess
}

// resultLocks returns the locks for which a success of the call counts: all that it has asked for or got, and those
// that its parent would have taken instead.
func (j *fateJob) resultLocks() []string {
	locks := slices.Concat(j.locks(), j.lastHold().Locks) // a guest gets all locks of its parent
	if first := j.line()[0]; first.has("choice") {
		locks = append(locks, first.locks()...)
	}
	return slices.Compact(slices.Sorted(slices.Values(locks)))
}

// rankOfEnd orders the calls that are closed at one instant: the runs as the table has ended them, and then the others.
// A call that has given its hold back reports its failure only after that, so its parent may have ended in between.
func (j *fateJob) rankOfEnd() int {
	switch {
	case j.began.IsZero() && j.charge.refusal != nil && j.lastHold().job != nil:
		return len(j.host.holds) + 1
	case j.fence() == 0:
		return len(j.host.holds)
	}
	return j.hold().endsBefore
}

func (f *fates) countEnded() (n int) {
	for _, h := range f.holds {
		if !h.ended.IsZero() {
			n++
		}
	}
	return n
}

// failsUnder reports whether a failure of the call belongs to a lock. A guest gets all locks of its parent, but a hold
// that was given back without a run leaves no result under these.
func (j *fateJob) failsUnder(lock string) bool {
	h := j.lastHold()
	hasGivenUp := h.job == nil || j.charge.refusal != nil || j.noRun
	if slices.Contains(j.locks(), lock) {
		return hasGivenUp || slices.Contains(h.Locks, lock)
	}
	isGivenBack := h.undone && (j.began.IsZero() || j.noRun)
	return slices.Contains(h.Locks, lock) && !isGivenBack
}

// endedJobs returns the jobs whose calls are all over, if one of them is new.
func (f *fates) endedJobs() (list []*judgedJob) {
	for _, j := range f.allJobs {
		for _, lock := range j.resultLocks() {
			key := jobKey{lock, j.jobName(), j.unnamedCall()}
			i := slices.IndexFunc(list, func(n *judgedJob) bool { return n.jobKey == key })
			switch {
			case !j.hasResults(), j.plan.name != "":
			case i < 0:
				list = append(list, &judgedJob{key, []*fateJob{j}})
			default:
				list[i].calls = append(list[i].calls, j)
			}
		}
	}
	return slices.DeleteFunc(list, func(n *judgedJob) bool {
		return f.judgedCalls[n.jobKey] == len(n.calls) || slices.ContainsFunc(n.calls, (*fateJob).mayStillReport)
	})
}

func (j *fateJob) mayStillReport() bool {
	diedUnheard := j.began.IsZero() && j.charge.refusal == nil && j.task.unreachable.affects(j.vanished, j.vanished)
	hasLostPower := j.began.IsZero() && j.host.kernel != j.wrapper.kernel
	keepsItsPlace := (diedUnheard || hasLostPower) && !j.host.hasForgotten(j.closedAt(), time.Now())
	delivers := j.courier != nil && (j.courier.lives() || time.Since(j.courier.died) < askTime)
	return !j.gone || delivers || keepsItsPlace || j.hasHad((*holdFate).stands) || time.Since(j.closedAt()) < askTime
}

// monitorResults runs without f.mu.
func (f *fates) monitorResults() {
	var list []*judgedJob
	calls := 0
	f.locked(func() { list, calls = f.endedJobs(), len(f.allJobs) })
	for _, n := range list {
		all, answered := f.askJobs(history.JobQuery{Lock: []byte(n.lock), Job: []byte(n.name)})
		f.locked(func() {
			hasWaiter := slices.ContainsFunc(all.Jobs, func(j api.Job) bool { return j.Waiters > 0 }) // its host may yet return
			if answered && !hasWaiter && len(f.allJobs) == calls && !slices.ContainsFunc(n.calls, (*fateJob).mayStillReport) {
				f.judgedCalls[n.jobKey] = len(n.calls)
				f.judgeResults(n, n.ownPart(all))
			}
		})
	}
}

func (f *fates) judgeResults(n *judgedJob, all api.Jobs) {
	slices.SortStableFunc(n.calls, func(a, b *fateJob) int {
		return cmp.Or(a.closedAt().Compare(b.closedAt()), cmp.Compare(a.rankOfEnd(), b.rankOfEnd()))
	})
	var undone, latest []*fateJob // those that no later call has made good
	for i, j := range n.calls {
		j.charge.earlier = slices.DeleteFunc(slices.Clone(n.calls[:i]), func(r *fateJob) bool { return !j.redoes(r) })
		j.charge.later = slices.DeleteFunc(slices.Clone(n.calls[i+1:]), func(r *fateJob) bool { return !r.redoes(j) })
	}
	mayStayOpen := false // the table may have seen a failure and its remedy in either order
	for _, j := range n.calls {
		mayBeDismissed, isDismissed := j.isDismissed(n.lock)
		if isDismissed {
			continue
		}
		isOpen := !j.hasDoneItsWork() && !j.isUnwanted() && j.failsUnder(n.lock)
		mayRedo := func(r *fateJob) bool {
			may, _ := r.follows(j)
			return may && r.hasDoneItsWork()
		}
		mustRedo := func(r *fateJob) bool {
			_, must := r.follows(j)
			return must && r.hasDoneItsWork()
		}
		isLaterInTable := func(r *fateJob) bool { return r.redoes(j) && mayRedo(r) && r.endsAfterReportOf(j) }
		mayBeRedone := slices.ContainsFunc(j.charge.later, mayRedo) || slices.ContainsFunc(n.calls, isLaterInTable)
		if isOpen && !mayBeDismissed && !mayBeRedone {
			undone = append(undone, j)
		}
		mayStayOpen = mayStayOpen || isOpen && !slices.ContainsFunc(j.charge.later, mustRedo)
		mustClose := func(r *fateJob) bool { return mustRedo(r) && r.hasReportedSuccess() && r.isLaterJob(j) }
		if !slices.ContainsFunc(j.charge.later, mustClose) {
			latest = append(latest, j)
		}
	}
	alarms := slices.ContainsFunc(all.Jobs, api.Job.NeedsAttention)
	outcome := outcomeOf(len(undone) > 0, alarms, func() bool {
		if alarms {
			return mayStayOpen || slices.ContainsFunc(latest, func(j *fateJob) bool { return f.useExcuse(alarmExcuses, j, j.lastHold()) })
		}
		undone = slices.DeleteFunc(undone, func(j *fateJob) bool { return f.useExcuse(unseenEndExcuses, j, j.lastHold()) })
		return len(undone) == 0
	})
	var open []string
	for _, j := range all.Jobs {
		for _, failure := range j.Open {
			open = append(open, fmt.Sprint("fence ", failure.Last.Fence, " ", failure.Last.Cause, " ", failure.Last.Reason))
		}
	}
	check := "jobs --job"
	if n.name == "" {
		check = "jobs"
	}
	f.count(storyOf(n.lock), answer{"end", check, outcome}, "%q under %s has had %v; undone: %v; open: %q", n.name, n.lock, n.calls, undone, open)
}

// judgeDeath wants the verdict "failed" for a named job whose death its node has seen. The check of the job cannot show
// that, because an unknown result fails it too. But lockctl watch and the lists of failed runs go by the verdict.
func (f *fates) judgeDeath(h *holdFate, e schema.Event) {
	j, p := h.job, f.processOf(h.Process)
	hasDied := e.Cause == schema.CauseProcessGone && p == j.wrapper && p.hasFailed()
	if !hasDied || !j.library || j.reserves() || j.jobName() == "" || j.reportsStatus() {
		return
	}
	isSeen := p.hasPidfd && !j.host.hindered.affects(p.died, h.ended)
	if isSeen {
		verdict := e.Hold.Details().Job.Judge(e.Cause, e.Exit)
		f.count(j.lock, answer{"death", "watch", outcomeOf(true, verdict == schema.VerdictFailed, nil)}, "%s has died, and its result is %v", j, verdict)
	}
}

// hasReportedSuccess is true if the work is done, and nothing has kept the cluster from hearing so.
func (j *fateJob) hasReportedSuccess() bool {
	return j.hasDoneItsWork() && !slices.ContainsFunc(alarmExcuses, func(e excuse) bool { return e.applies(j, j.hold()) })
}

const resultsPage = "guides/results.md"

// hopsToNode bounds the messages and writes between a grant and its arrival at a node.
const hopsToNode = 4

// unseenEndExcuses let the check say OK although the call's work is undone.
var unseenEndExcuses = []excuse{
	isKilledStep,
	{lockctlPage, "The run has failed, but opens no failure", func(_ *fateJob, h *holdFate) bool { return h.cause == schema.CauseReplaced }},
	{resultsPage, "A run has succeeded if it ends with status 0", func(j *fateJob, _ *holdFate) bool {
		return j.feignsSuccess() || slices.ContainsFunc(j.charge.later, (*fateJob).feignsSuccess)
	}},
	{lockctlPage, "If no server answers, or if the lock rules forbid the lock, only `--within` finds the job", func(j *fateJob, h *holdFate) bool {
		wasCutOff := j.task.hindered.affects(j.vanished.Add(-failureReportTime), j.vanished)
		isGivenBack := h.over && h.ended.Before(j.vanished) && h.cause != schema.CauseProcessGone && h.cause != schema.CauseUndelivered
		hasLeft := isGivenBack && !j.leftQueue.After(h.ended)
		isUnknown := j.leftQueue.IsZero() && (!j.granted || h.wasNeverAnswered())
		isUnheard := isUnknown || hasLeft || j.task.unreachable.affects(j.vanished, j.vanished)
		hasGivenUp, wasKilledUnheard := wasCutOff && j.charge.refusal != nil, isUnheard && j.cutShort
		isUnrestored := wasCutOff && j.noRun && isGivenBack
		hasNotBegun := j.began.IsZero() && (hasGivenUp || wasKilledUnheard)
		return isUnrestored || hasNotBegun
	}},
	{lockctlPage, "its unknown result passes the check", func(j *fateJob, h *holdFate) bool {
		hasToldStatus := j.reportsStatus() && !j.cutShort
		endsItself := h.cause == schema.CauseOwner || h.cause == schema.CauseProcessGone || h.hasHarmlessCause()
		return j.needsNoStatus() && j.library && !hasToldStatus && endsItself
	}},
	{"../../fsm/jobs/book.go", "A death counts as an unknown result if the cluster does not learn how the process has ended", func(j *fateJob, h *holdFate) bool {
		end := earlier(j.vanished, h.ended)
		reportsEnd := j.has("exec") || j.has("stdio")
		if !reportsEnd || !h.hasEndedWithProcess() {
			return false
		}
		hasRebooted := j.wrapper.died.IsZero() // a node reports that when it is back
		nodeWasAway := !hasRebooted && j.host.away.affects(earlier(j.wrapper.died, end), h.ended)
		isMute := !j.shepherd.exitsWell || j.courier.hasFailed()
		nodeAwaitedLeader := !hasRebooted && !j.wrapper.hasPidfd && j.host.hindered.affects(j.wrapper.died, j.wrapper.died) // to hear of its holds
		lacksNode := !hasNode(j) || j.wrapper.unfound || nodeWasAway || nodeAwaitedLeader
		return j.needsNoStatus() && isMute && lacksNode
	}},
	{"../../fsm/jobs/calls.go", "A signal ends the wait of a job that has given way with `--checkpoint`", func(j *fateJob, _ *holdFate) bool {
		return j.noRun && j.cutShort // the model lacks the earlier run, which has left the checkpoint and stays open
	}},
	{"../../fsm/jobs/calls.go", "So does the spare's return", func(j *fateJob, _ *holdFate) bool {
		isReturn := func(r *fateJob) bool {
			isLater := !r.isOlderCallThan(j) && r.closedAt().After(j.vanished)
			return r.isSpare() && r.host == j.host && isLater
		}
		hasOnlyWaited := j.began.IsZero() || j.noRun
		return j.isSpare() && hasOnlyWaited && slices.ContainsFunc(slices.Concat(j.charge.earlier, j.charge.later), isReturn)
	}},
	{lockctlPage, "A library reports no such error itself", func(j *fateJob, _ *holdFate) bool {
		return j.has("program") && j.began.IsZero() && j.charge.refusal != nil
	}},
	{lockctlPage, "a release without a status, or an exit with status 0 and without a release", func(j *fateJob, h *holdFate) bool {
		isBare := !j.reportsStatus() && !j.has("exec") && !j.cutShort
		hasGivenWay := j.has("stdio") && h.cause.GivesWay()
		endedInTime := !j.work.besideEnded.IsZero() && j.work.besideEnded.Before(h.causes[schema.CauseLimit])
		onlyReleaseIsLate := endedInTime && h.cause == schema.CauseUnreserved
		hasMetLimit := h.endedBy(schema.CauseLimit) && !onlyReleaseIsLate
		endsItself := !h.endedBy(schema.CauseBroken, schema.CauseLease) && !hasMetLimit || h.cause == schema.CauseOwner
		isExcusable := isBare && endsItself || hasGivenWay
		return j.needsNoStatus() && h.released && isExcusable
	}},
	{lockctlPage, "A call is skipped, replaced, or cancelled with `lockctl cancel` or Ctrl-C", func(j *fateJob, _ *holdFate) bool {
		wouldBeSkipped := j.request.Once > 0 && j.hasRival(func(r *fateJob) bool { return j.mayBeSkippedBy(r) && r.lastHold().job != nil })
		return j.began.IsZero() && wouldBeSkipped
	}},
}

// needsNoStatus is true for a job without a name.
func (j *fateJob) needsNoStatus() bool { return j.jobName() == "" }

// wasNeverAnswered is true if only the request has got through a partition, and its call could never repeat it.
func (h *holdFate) wasNeverAnswered() bool {
	if h.cause != schema.CauseUndelivered {
		return false
	}
	t := h.job.task
	return t.unreachable.divide(h.granted, h.ended).longestClear <= tick && t.hindered.divide(h.granted, h.job.vanished).longestClear <= tick
}

// hasEndedWithProcess knows that the event repeats the cause of an earlier notice. Some of these are failures by themselves.
func (h *holdFate) hasEndedWithProcess() bool {
	return h.cause == schema.CauseProcessGone || h.reportedDead && h.hasHarmlessCause()
}

// hasHarmlessCause reports whether the hold has got a notice after which its run can still succeed.
func (h *holdFate) hasHarmlessCause() bool {
	return h.cause == schema.CauseUnreserved || h.cause.GivesWay()
}

// feignsSuccess reports whether the command has exited with 0 at a user's signal.
func (j *fateJob) feignsSuccess() bool {
	h := j.hold()
	endedFirst := !j.work.allEnded.IsZero() && j.work.allEnded.Sub(h.lost) <= hopsToNode*j.host.latency && !j.toldOfLoss
	hasMissedNotice := endedFirst || j.task.hindered.affects(h.lost, h.lost)
	onlyStatusIsLate := endedFirst && h.cause == schema.CauseProcessGone
	isHarmless := hasMissedNotice && h.hasHarmlessCause()
	knowsNoLoss := h.lost.IsZero() || onlyStatusIsLate || isHarmless
	return j.signalled && j.work.obeyed && knowsNoLoss
}

// alarmExcuses let the check alarm for a call whose work is done or unwanted.
var alarmExcuses = []excuse{
	{resultsPage, "A run has failed if it ends with another status, loses its lock, or is killed", func(j *fateJob, h *holdFate) bool {
		return h.hasEndedBadly()
	}},
	{lockctlPage, "unknown. The check fails until a success or a dismissal", func(j *fateJob, h *holdFate) bool {
		return j.jobName() != "" && !j.reportsStatus() && h.job != nil && !h.succeeded
	}},
	{"../../fsm/jobs/calls.go", "The failure is open until the waiter asks again", func(j *fateJob, _ *holdFate) bool {
		return j.began.IsZero() && j.task.unreachable.affects(j.task.asked, j.vanished)
	}},
}

// hasEndedBadly is true if the hold was taken away, or if its job was killed before it had reported a success.
func (h *holdFate) hasEndedBadly() bool {
	if h.job == nil {
		return false
	}
	j := h.job
	isLost := j.toldOfLoss || j.keeperHasMetLimit() || h.hasOutlastedLimit() || h.endedBy(schema.CauseBroken, schema.CauseLimit, schema.CauseLease, schema.CauseFailover, schema.CauseUnreserved)
	isKilled := (j.cutShort || j.courier.hasFailed()) && !h.succeeded
	hasExitedWithError := j.library && j.wrapper.hasFailed() && h.reportedDead // as after an unconfirmed release
	isLostToClone := cloneIsReboot.applies(j, h) && (j.overlapped || h.endedUnheardBesideClone())
	return isLost || isLostToClone || isKilled || hasExitedWithError
}

// endedUnheardBesideClone is true if the clone has reported the death, before the job could report its own end.
func (h *holdFate) endedUnheardBesideClone() bool {
	host := h.job.host
	return h.ended.After(host.clone.booted) && host.away.wasSo(h.ended, h.ended) && !h.succeeded
}

// hasOutlastedLimit goes by the holder's clock, which counts outages too. Its client then reports the loss itself.
func (h *holdFate) hasOutlastedLimit() bool {
	j := h.job
	return j.has("hold") && !j.renewsLimit() && !j.vanished.Before(j.wrapper.kernel.timeOf(j.grant.Since+j.request.HoldLimit-clockStep)) && !h.succeeded
}

// hasFailed reports whether the process was killed, or has exited with an error. It accepts nil.
func (p *fateProcess) hasFailed() bool { return p != nil && p.dead && !p.exitsWell }

package simulation

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cluster/internal/replica"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/holding/holder"
)

// holdFate is what the table has done with a hold.
type holdFate struct {
	fsm.Hold // its latest state
	job      *fateJob

	granted, renewed time.Time
	lost             time.Time   // when the table has first ended the hold, or told it to end
	cause            fsm.Cause   // of the latest such event
	causes           []fsm.Cause // of them all
	over             bool
	released         bool // by its holder
	reportedDead     bool // that has caused its latest event

	pinnedByWrites    bool // at some time
	broken, forgotten bool // by an operator
}

func (h *holdFate) stands() bool { return h.job != nil && !h.over }

func (h *holdFate) endedBy(causes ...fsm.Cause) bool {
	return slices.ContainsFunc(h.causes, func(c fsm.Cause) bool { return slices.Contains(causes, c) })
}

// endedInSilence reports whether the table has relied on the holder's clock.
func (h *holdFate) endedInSilence() bool { return !h.released && !h.reportedDead }

// hold returns the zero value while the job knows of no grant.
func (j *fateJob) hold() *holdFate { return cmp.Or(j.host.holds[j.fence()], &noHold) }

var noHold holdFate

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
			f.fail("", "INCONSISTENT: the table is wrong after entry %d: %v", index, err)
		}
		var losers []*holdFate // a later event of the entry may have the cause
		for _, event := range o.Events {
			if h := f.holds[event.Fence]; h != nil {
				h.findCause(e)
			}
			if len(event.Locks) > 0 && event.Kind != fsm.EventRenewed {
				losers = append(losers, f.judgeEvent(event)...)
			}
		}
		for _, h := range losers {
			f.judgeLoss(h.job, h)
		}
		for fence, h := range f.holds {
			if h.stands() {
				h.follow(m.Hold(fence))
			}
		}
		for _, event := range o.Events {
			if p := f.processOf(event.Process); p != nil && event.Kind != fsm.EventRenewed {
				p.job.pass("entry", event.Kind.String())
			}
		}
		for _, j := range f.jobs {
			f.judgeWork(j)
		}
	})
}

// The functions whose names begin with judge need f.mu.

// findCause looks at the commands, because the event of a hold that was ending repeats the cause of its notice.
func (h *holdFate) findCause(e fsm.Entry) {
	h.reportedDead = h.Orphaned() != nil || h.ReturnBy() != 0
	for _, p := range e.Proposals {
		gone, _ := p.Command.(fsm.ProcessGone)
		h.reportedDead = h.reportedDead || slices.Contains(gone.Fences, h.Fence)
		h.forgotten = h.forgotten || strings.Contains(fmt.Sprint(p.Command), forgetter)
	}
}

func (h *holdFate) follow(now *fsm.Hold) {
	if now.Renewed != h.Renewed {
		h.renewed = time.Now()
	}
	if now.Pin.Pinned != h.Pin.Pinned {
		h.job.host.note(h.job.lock, "  table: %s pinned: %v", h.job, now.Pin.Pinned)
	}
	h.Hold, h.pinnedByWrites = *now, h.pinnedByWrites || strings.Contains(now.PinnedBy(), fateFile)
}

// judgeEvent returns the event's hold if its loss needs an excuse.
func (f *fates) judgeEvent(e fsm.Event) (losers []*holdFate) {
	if e.Kind == fsm.EventGranted {
		j := f.processOf(e.Process).job
		f.holds[e.Fence], j.granted = &holdFate{Hold: *e.Hold, job: j, granted: time.Now(), renewed: time.Now()}, true
	}
	h := f.holds[e.Fence]
	if h == nil {
		if p := f.processOf(e.Process); p != nil {
			f.note(e.Locks[0], "  table: %s %v, %v", p.job, e.Kind, e.Cause)
			p.job.skipped = e.Cause == fsm.CauseSkipped
		}
		return nil
	}
	j := h.job
	f.note(j.lock, "  table: %s %v, fence %d, %v %s", j, e.Kind, e.Fence, e.Cause, e.By)
	if !slices.Contains([]fsm.EventKind{fsm.EventEnding, fsm.EventSuspended, fsm.EventReleased}, e.Kind) {
		return nil
	}
	f.reached[fmt.Sprint("cause ", e.Cause)] = true
	isFirst := h.lost.IsZero()
	status, hasStatus := e.Exit.Status()
	h.cause, h.causes, h.over = e.Cause, append(h.causes, e.Cause), e.Kind == fsm.EventReleased
	switch { // the event repeats the cause of an earlier notice
	case h.over && j.lease && time.Since(h.renewed) >= j.terms.Lease:
		h.causes = append(h.causes, fsm.CauseLease)
	case h.over && j.has("hold") && time.Since(h.granted) >= j.request.HoldLimit+j.request.Notice:
		h.causes = append(h.causes, fsm.CauseLimit)
	}
	h.released, h.reportedDead = j.releases && h.over, h.reportedDead || e.Cause == fsm.CauseProcessGone
	if isFirst && e.Cause != fsm.CauseOwner {
		h.lost = time.Now()
	}
	if h != j.hold() {
		return nil
	}
	if h.over && e.Cause == fsm.CauseOwner && !j.library && !j.request.Guests {
		f.judgeRelease(j, e.Exit)
	}
	if hasStatus && !j.has("program") {
		f.judgeStatus(j, int(status))
	}
	f.judgeWork(j)
	if isFirst && j.holds() && !j.writtenOff && !j.saved {
		return []*holdFate{h}
	}
	return nil
}

func (f *fates) judgeLoss(j *fateJob, h *holdFate) {
	excuses := lossExcuses
	if h.cause == fsm.CauseProcessGone {
		excuses = slices.Concat(overlapExcuses, lossExcuses)
	}
	excused := f.useExcuse(excuses, j, h)
	if !excused {
		f.fail(j.lock, "KILLED: %s has lost its lock without need: %v", j, h.cause)
	}
}

// judgeRelease checks what the holder of a command has told the cluster about its run.
func (f *fates) judgeRelease(j *fateJob, exit fsm.Exit) {
	status, known := exit.Status()
	hasRun := !j.began.IsZero() && !j.noRun
	switch {
	case known && !hasRun:
		f.fail(j.lock, "WRONG STATUS: %s has not run, but reports %d", j, status)
	case status == savedStatus && !j.givesWay && j.wrapper.lives():
		f.fail(j.lock, "WRONG STATUS: %s is saved for later, but reports a failure", j)
	case !known && hasRun && !j.saves && !j.has("hold") && !j.toldOfLoss && j.hold().lost.IsZero(): // the client sends no status after a notice
		f.fail(j.lock, "WRONG STATUS: %s has run, but reports no result", j)
	case hasRun && !j.reported:
		f.fail(j.lock, "WRONG NEWS: %s has released its lock before it has sent its output", j)
	}
}

// judgeBeginning checks that the work of a job is still wanted, and that its turn has come.
func (f *fates) judgeBeginning(j *fateJob) {
	switch {
	case slices.ContainsFunc(j.task.runs, func(run *fateJob) bool { return run.finished }):
		f.fail(j.lock, "RAN AGAIN: %s begins, although one of %v has finished its work", j, j.task.runs)
	case j.task.cancelled:
		f.fail(j.lock, "RAN AGAIN: %s begins, although its user has cancelled it", j)
	case j.moved, j.hold().over:
	case j.hasRival(j.isDoneBy):
		f.fail(j.lock, "RAN AGAIN: %s begins, although another job has done its work", j)
	case j.hasRival(j.mustWaitFor):
		f.fail(j.lock, "OVERTAKEN: %s begins before an earlier waiter", j)
	}
}

// hasRival looks at all other jobs that the lock has had.
func (j *fateJob) hasRival(condition func(*fateJob) bool) bool {
	return slices.ContainsFunc(j.host.allJobs, func(r *fateJob) bool { return r.lock == j.lock && r.task != j.task && condition(r) })
}

// isOlderThan is true only if neither a fault nor the drift of clocks can hide the order from the cluster.
func (j *fateJob) isOlderThan(other *fateJob) bool {
	asked := j.task.asked
	margin := 50*time.Millisecond + time.Since(asked)/9
	if j.task.lackedTasks && other.task.lackedTasks && j.host == other.host { // one clock has measured both ages
		margin = min(margin, time.Second/2)
	}
	return other.task.asked.Sub(asked) > margin && !j.hinderedSince(asked)
}

// isDoneBy has the rules of --once and --newest.
func (j *fateJob) isDoneBy(r *fateJob) bool {
	o := &j.request
	if r.began.IsZero() || r.fence() > j.fence() {
		return false
	}
	couldReport := !r.cutShort && !r.library && !r.lease && r.host.kernel == r.wrapper.kernel && !r.toldOfLoss &&
		(r.hold().lost.IsZero() || r.hold().cause == fsm.CauseProcessGone)
	counts := r.finished && couldReport && r.request.Retry || !o.Retry && !r.request.Retry && r.undisturbed()
	superseded := o.Newest && r.request.Newest && len(j.task.runs) == 0 && j.isOlderThan(r)
	return o.Once > 0 && r.request.Once > 0 && counts || superseded
}

// mustWaitFor has the rule of first come, first served, for requests of a whole lock.
func (j *fateJob) mustWaitFor(r *fateJob) bool {
	whole := func(j *fateJob) bool { return j.parent == nil && j.request.Slots == 0 && !j.request.Shared }
	inQueue := r.waits() && !r.granted && !r.skipped && !r.task.stoodAside && !r.host.drained && !r.moved && r.undisturbed()
	if r.task.lackedTasks { // it has its place again when all such jobs have had time to return
		othersWereGone := !j.hasRival(func(o *fateJob) bool { return !o.task.lackedTasks && !o.endedBefore(r.task.lastLack) })
		inQueue = inQueue && j.task.lackedTasks && j.host == r.host && othersWereGone && j.request.WaitLimit == 0
	}
	isBack := len(r.task.runs) == 0 || time.Since(r.task.runs[len(r.task.runs)-1].vanished) > time.Second
	mayPass := j.request.Priority > r.request.Priority || j.request.Newest || !j.undisturbed()
	return whole(j) && whole(r) && inQueue && isBack && !mayPass && r.isOlderThan(j)
}

// judgeRefusal checks that a job which gives up before its start has a reason.
func (f *fates) judgeRefusal(j *fateJob, err error) {
	o, hasReason := &j.request, false
	switch {
	case !j.undisturbed(), errors.Is(err, errNoTasks):
		hasReason = true
	case j.granted && errors.Is(err, client.ErrLost):
		hasReason = !j.hold().lost.IsZero() || j.hasReachedLimit() || j.hasLostParent() || j.isSuperseded()
	case errors.Is(err, client.ErrSkipped):
		hasReason = j.hasRival(func(r *fateJob) bool {
			hasRun := r.finished || !r.began.IsZero() && !o.Retry
			return r.request.Once > 0 && (hasRun || r.granted && !o.Retry || !r.undisturbed())
		})
	case errors.Is(err, client.ErrReplaced), errors.Is(err, client.ErrLost):
		hasReason = j.isSuperseded()
	case errors.Is(err, client.ErrBusy), errors.Is(err, client.ErrTimeout):
		hasReason = o.Try || o.WaitLimit > 0
	}
	// A client may give a grant back before its job has heard of it, and then ask again.
	cameTooLate := errors.Is(err, client.ErrStale) && j.hasLostParent() && !j.hasStandingHold()
	isRefusedGuest := j.parent != nil && (!j.granted || cameTooLate)
	hasReason = hasReason || isRefusedGuest && f.useExcuse(guestExcuses, j, j.hold())
	if !hasReason {
		f.fail(j.lock, "NOT RUN: %s has given up without a reason: %v", j, err)
	}
}

func (j *fateJob) hasStandingHold() bool {
	for _, h := range j.host.holds {
		if h.job == j && h.stands() {
			return true
		}
	}
	return false
}

func (j *fateJob) isSuperseded() bool {
	return j.request.Newest && j.hasRival(func(r *fateJob) bool { return r.request.Newest && !r.isOlderThan(j) })
}

// judgeEnding checks that the holder ends its work only for a reason.
func (f *fates) judgeEnding(j *fateJob, what string) {
	if !j.holds() {
		return
	}
	h := j.hold()
	byItself := j.cutShort || j.mayLoseLease() || j.hasReachedLimit() || j.work.endedByItself || j.saves && !commandLives(j)
	switch {
	case byItself:
	case h.lost.IsZero():
		f.fail(j.lock, "KILLED: %s still has its lock, and %s", j, what)
	case j.saves && h.stands() && h.cause.GivesWay():
		f.fail(j.lock, "KILLED: %s should be saved to give way, but %s", j, what)
	}
}

// judgeNews checks that the user hears only of a true loss.
func (f *fates) judgeNews(h *fateHandle, t holder.Tell) {
	j := h.job
	if !slices.Contains([]holder.News{holder.LockLost, holder.LeaseKilled, holder.LeaseOver}, t.News) {
		return
	}
	f.note(j.lock, "%s has lost its lock: %s", j, cmp.Or(t.Loss.Cause, holder.CauseLease))
	j.toldOfLoss = true
	if hold := j.hold(); hold.stands() && slices.Contains([]string{"", holder.CauseLimit, holder.CauseLease}, t.Loss.Cause) {
		hold.causes = append(hold.causes, fsm.CauseLimit) // by the job's own clock
	}
	h.losses++
	if t.Loss.Cause == holder.CauseSuspended {
		f.fail(j.lock, "WRONG NEWS: %s is saved to disk, and has not lost its lock", j)
	}
}

// judgeExit checks the end of a lockersh with a command.
func (f *fates) judgeExit(j *fateJob, status int) {
	f.note(j.lock, "%s exits with %d", j, status)
	f.judgeStatus(j, status)
	saysLost := status == holder.StatusLost || status == holder.StatusGaveWay
	switch h := j.work.handle; {
	case saysLost && !j.toldOfLoss && !j.began.IsZero():
		f.fail(j.lock, "WRONG NEWS: %s has not told its user of the loss", j)
	case h.losses > 1 || h.hooks != h.losses:
		f.fail(j.lock, "WRONG NEWS: %s has told of %d losses, and has run its hook %d times", j, h.losses, h.hooks)
	case h.result.Lost && !saysLost && status != holder.StatusSuspended && !j.work.left:
		f.fail(j.lock, "WRONG STATUS: %s was ended after a loss, but exits with %d", j, status)
	case status == savedStatus && j.givesWay && !j.toldOfLoss && !j.task.cancelled:
		f.fail(j.lock, "KILLED: %s was saved to give way, and does not wait again", j)
	}
}

// judgeStatus checks that 0 means finished work, and the reverse. A command that a user has signalled chooses its
// status itself, and a loss may overtake the end of the work.
func (f *fates) judgeStatus(j *fateJob, status int) {
	switch {
	case status == 0 && j.began.IsZero():
		f.fail(j.lock, "WRONG STATUS: %s reports success, but has not started", j)
	case status == 0 && j.work.writes.pending && !j.holds():
		f.fail(j.lock, "WRONG STATUS: %s reports success, but its writes are pending", j)
	case j.cutShort, j.saved:
	case status == 0 && !j.finished:
		f.fail(j.lock, "WRONG STATUS: %s reports success, but has not finished its work", j)
	case status != 0 && j.finished && !j.toldOfLoss:
		f.fail(j.lock, "WRONG STATUS: %s has finished its work, but reports %d", j, status)
	}
}

// judgeWork checks that all work has the protection of a hold. It is called after each change of a job or of the table.
func (f *fates) judgeWork(j *fateJob) {
	h := j.hold()
	if j.writtenOff || j.began.IsZero() {
		return
	}
	switch {
	case h.over && j.works():
		j.writtenOff = f.useExcuse(overlapExcuses, j, h) || j.isInner() && j.parent.writtenOff
		if !j.writtenOff {
			f.fail(j.lock, "UNPROTECTED: %s works, and its hold has ended: %v", j, h.cause)
		}
	case h.over && j.work.writes.pending:
		excused := f.useExcuse(writeExcuses, j, h)
		if !excused {
			f.fail(j.lock, "LATE WRITE: %s has a pending write, and its hold has ended: %v", j, h.cause)
		}
	case j.works():
		for _, other := range f.jobs {
			if other != j && other.lock == j.lock && other.works() && hasHold(other) && j.excludes(other) {
				f.fail(j.lock, "TWO JOBS: %s works beside %s", j, other)
			}
		}
	}
	if h.stands() && !j.library && j.holds() {
		f.judgeReadiness(j, h)
	}
}

// judgeReadiness checks that a cut at this moment would do no harm. So a seed need not draw that cut too.
func (f *fates) judgeReadiness(j *fateJob, h *holdFate) {
	workTime, deadline := time.Duration(h.Lease*9/10+h.Failover*3/4)*time.Millisecond, j.work.deadline
	switch {
	case workTime == 0, h.Pin.Pinned:
	case deadline.Until == 0:
		f.fail(j.lock, "UNPROTECTED: %s works without a deadline", j)
	case j.wrapper.kernel.timeOf(deadline.Until - workTime).After(h.renewed.Add(3 * clockStep)):
		f.fail(j.lock, "UNPROTECTED: the deadline of %s is too late for its last renewal", j)
	case j.writesMustPin() && (j.has("files") || h.pinnedByWrites):
		f.fail(j.lock, "LATE WRITE: %s writes, and its hold has no pin", j)
	case deadline.Pinned && j.failover:
		f.fail(j.lock, "UNPROTECTED: %s relies on a pin that its hold does not have", j)
	}
}

// line returns the outermost job of the same lock, and its guests down to j.
func (j *fateJob) line() []*fateJob {
	if j.parent == nil || j.parent.lock != j.lock {
		return []*fateJob{j}
	}
	return append(j.parent.line(), j)
}

func (j *fateJob) excludes(other *fateJob) bool {
	ours, theirs := j.line(), other.line()
	for i := range min(len(ours), len(theirs)) {
		a, b := ours[i], theirs[i]
		switch {
		case a == b:
		case a.takesSlots() && b.takesSlots():
			return slices.ContainsFunc(a.grant.Slots, func(slot uint32) bool { return slices.Contains(b.grant.Slots, slot) })
		default:
			return i == 0 && !(a.request.Shared && b.request.Shared)
		}
	}
	return false
}

func (j *fateJob) takesSlots() bool {
	return j.request.Take > 0 || j.isInner() && j.lock == j.parent.lock
}

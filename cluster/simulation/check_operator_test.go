package simulation

import (
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

// This file has the promises of an operator's commands. A command counts from its log entry. Everything here needs f.mu.

// operatorHistory has the commands whose effect the judge must remember.
type operatorHistory struct {
	reclaims    map[*holdFate]reclaimTimes
	extended    map[*holdFate]period // from the latest extension to the end that it has set
	dropped     map[*fateTask]time.Time
	unscheduled map[*fateJob]bool // the runs of --once that no longer count
	dismissals  []dismissal
}

func newOperatorHistory() operatorHistory {
	return operatorHistory{
		reclaims: map[*holdFate]reclaimTimes{}, extended: map[*holdFate]period{},
		dropped: map[*fateTask]time.Time{}, unscheduled: map[*fateJob]bool{},
	}
}

// judgeCommands is called before the judge sees the events of the entry. It returns the waiters that an operator has cancelled.
func (f *fates) judgeCommands(m *fsm.Machine, e schema.Entry, o schema.Outcome) (cancelled []schema.QueueNumber) {
	for i, p := range e.Proposals {
		f.reached["command "+reflect.TypeOf(p.Command).Name()] = true
		result := o.Results[i]
		if result.Code != schema.Done {
			continue
		}
		switch c := p.Command.(type) {
		case schema.Reclaim:
			f.judgeReclaim(func(h *holdFate) bool { return h.isUnder(c) })
		case schema.ReclaimSlots:
			f.judgeReclaim(func(h *holdFate) bool { return h.HasSlot(c.Lock, c.Slots...) })
		case schema.Cancel:
			cancelled = append(cancelled, c.QueueNumbers...)
		case schema.Extend:
			f.noteExtension(f.holds[c.Ticket.Fence], time.Duration(c.For)*time.Millisecond)
		case schema.Dismiss:
			f.dismissals = append(f.dismissals, dismissal{c, time.Now()})
			clear(f.judgedCalls) // the monitor asks about all jobs again
		case schema.DropSchedules:
			f.noteUnscheduled(c, result.Locks)
		}
	}
	f.judgeExtensions(m)
	return cancelled
}

func (h *holdFate) isUnder(c schema.Reclaim) bool {
	switch c.Scope {
	case schema.ScopeHost:
		return h.job.host.name == c.Name
	case schema.ScopeLock:
		return slices.Contains(h.Locks, c.Name)
	}
	return slices.ContainsFunc(h.Locks, func(lock string) bool { return strings.HasPrefix(lock, c.Name) })
}

// reclaimTimes describes the reclaims that have covered a hold.
type reclaimTimes struct {
	first, latest time.Time
	due           time.Time // since then, they have come without a gap, and the hold has had no reason to stay
}

// judgeReclaim lets no hold that should fail over outlast the reclaims of --wait.
func (f *fates) judgeReclaim(covers func(*holdFate) bool) {
	now := time.Now()
	for _, h := range f.recentHolds(now) {
		if !h.stands() || !covers(h) {
			continue
		}
		r := f.reclaims[h]
		if r.first.IsZero() {
			r.first = now
		}
		if h.mayStay() || h.Ending != nil || now.Sub(r.latest) > 2*time.Second || f.outage.affects(now, now) {
			r.due = now
		}
		r.latest = now
		f.reclaims[h] = r
		if now.Sub(later(r.due, h.renewed)) > 2*f.term+settleTime {
			f.fail(h.job.lock, "STUCK: %s is silent, and --wait does not end its hold", h.job)
		}
	}
}

// isReclaimed lets a silent job lose its lock to --wait, after the same head start that a first request gives.
var isReclaimed = excuse{lockctlPage, "whose failover time has passed", func(j *fateJob, h *holdFate) bool {
	r := j.host.reclaims[h]
	wasWanted := !j.takesSlots() && !j.deservesMoreTime(j.line()[0]) // a waiter for its parent's lock gives a plain guest its head start
	hadHeadStart := time.Since(r.first) >= 2500*time.Millisecond || wasWanted
	return h.cause == schema.CauseFailover && j.failover && j.wasSilentForTerm() && r.latest.Equal(time.Now()) && hadHeadStart
}}

// judgeCancelled wants exactly the chosen waiters, and the steps of ended jobs, out of the queues.
func (f *fates) judgeCancelled(m *fsm.Machine, chosen []schema.QueueNumber, events []schema.Event) {
	for _, e := range events {
		p := f.processOf(e.Process)
		if p == nil || e.Cause != schema.CauseCancelled {
			continue
		}
		goal := "cause " + e.Cause.String()
		if !slices.Contains(chosen, e.QueueNumber) {
			goal = cancelledStep
			f.demandExcuse(orphanExcuses, p.job, p.job.hold(), "NOT RUN: %s is cancelled, although no operator has chosen it", p.job)
		}
		f.reached[goal], f.dropped[p.job.task] = true, time.Now()
	}
	f.judgeOrphans(m, events)
	if len(chosen) == 0 {
		return
	}
	for _, w := range m.Snapshot().Waits() {
		if slices.Contains(chosen, w.QueueNumber) {
			f.fail(w.Request.Locks[0], "STUCK: %s is cancelled, and stays in the queue", w.Request.Owner)
		}
	}
}

// isDropped reports whether lockctl cancel, or the end of its enclosing job, has ended the job's wait.
func (j *fateJob) isDropped() bool { return !j.host.dropped[j.task].IsZero() }

// ignoresCancel reports whether a cancelled job has no excuse to wait or to begin.
func (j *fateJob) ignoresCancel() bool {
	return j.isDropped() && !j.host.useExcuse(cancelExcuses, j, j.hold())
}

var cancelExcuses = []excuse{
	{lockctlPage, "A waiter of `--for` may queue again if it loses its connection at that moment", func(j *fateJob, _ *holdFate) bool {
		at := j.host.dropped[j.task]
		return j.has("for") && j.task.hindered.affects(at, at.Add(tick))
	}},
}

var isCancelled = excuse{statusesPage, "has dropped the request", func(j *fateJob, _ *holdFate) bool {
	return j.isRefusedWith(locker.ErrCancelled) && j.isDropped()
}}

// noteExtension replaces the time limit of a reservation: see [fateJob.hasReachedLimit].
func (f *fates) noteExtension(h *holdFate, d time.Duration) {
	f.note(h.job.lock, "  table: the reservation of %s ends in %v", h.job, d)
	f.extended[h] = period{f.proposed, f.proposed.Add(d)}
}

func (f *fates) judgeExtensions(m *fsm.Machine) {
	for h, p := range f.extended {
		now := m.Hold(h.Fence)
		if now != nil && now.Ending == nil && !h.isWithin(p.to.Sub(p.from), p.from) {
			f.fail(h.job.lock, "STUCK: the reservation of %s outlasts its new end", h.job)
		}
	}
}

type dismissal struct {
	schema.Dismiss
	at time.Time
}

// isDismissed says whether an operator has closed or silenced a failure of the call under a lock.
func (j *fateJob) isDismissed(lock string) (may, must bool) {
	earliest := j.hold().ended
	if j.began.IsZero() || j.noRun { // a waiter that is cut off has an open failure while it still waits
		earliest = j.task.asked
	}
	isSilenced := false
	for _, d := range j.host.dismissals {
		hasLock := d.Lock == lock || d.Prefix && strings.HasPrefix(lock, d.Lock)
		if hasLock && slices.Contains([]string{"", j.user()}, d.User) && slices.Contains([]string{"", j.jobName()}, d.Job) {
			isSilenced = isSilenced || d.For > 0
			may = may || !d.at.Before(earliest)
			must = must || d.at.After(later(j.closedAt(), j.vanished)) && !j.task.hindered.affects(j.vanished, j.vanished)
		}
	}
	return may || isSilenced && j.host.isSilenced(lock), must
}

// isSilenced reports whether some dismiss --for of the lock has not been ended by its twin without --for.
func (f *fates) isSilenced(lock string) bool {
	for i, d := range f.dismissals {
		endsIt := func(next dismissal) bool { return next.Selection == d.Selection && next.For == 0 }
		if d.For > 0 && strings.HasPrefix(lock, d.Lock) && !slices.ContainsFunc(f.dismissals[i:], endsIt) {
			return true
		}
	}
	return false
}

// noteUnscheduled takes the locks that lockctl unschedule has printed.
func (f *fates) noteUnscheduled(c schema.DropSchedules, locks []string) {
	for _, h := range f.holds {
		if !c.DryRun && h.over && strings.HasPrefix(h.job.lock, c.Prefix) && overlap(h.Locks, locks) {
			f.unscheduled[h.job] = true
		}
	}
}

// judgeForgotten checks the list that lockctl forget prints. It must have only the holds of the hosts that the request
// means, and all holds of an agent's host that has been off for long.
func (f *fates) judgeForgotten(request api.ForgetRequest, asked time.Time, ended api.Locks) {
	silence := time.Duration(request.SilentFor) * time.Millisecond
	for _, h := range f.recentHolds(asked) {
		j, host := h.job, h.job.host
		isListed := slices.ContainsFunc(ended.Holds, func(e api.Hold) bool { return e.Fence == uint64(h.Fence) })
		isNamed := request.Host == "" || request.Host == host.name
		bootIsOver := host.kernel != j.wrapper.kernel
		wasSilent := bootIsOver || j.hostSilence().divideSince(asked.Add(-silence)).longestAffected >= silence-reactionTime
		offSince := asked.Add(-silence - 2*settleTime)
		isLongOff := host.kind == agentHost && host.kernel == nil && host.clone == nil && host.silent.hasBeenSo(offSince) && j.endedBefore(offSince)
		isBound := h.stands() && h.lost.IsZero() && h.granted.Before(offSince) && !j.reserves() && !h.Details().Reserved
		switch {
		case isListed && !(isNamed && wasSilent):
			f.fail(j.lock, "KILLED: forget chooses %s, although it was asked for %+v", j, request)
		case !isListed && isNamed && isLongOff && isBound && !f.outage.affects(offSince, time.Now()):
			f.fail(j.lock, "STUCK: forget leaves the hold of %s, although it was asked for %+v", j, request)
		}
	}
}

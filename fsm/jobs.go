package fsm

import (
	"cmp"
	"slices"

	"github.com/lockerd/lockerd/fsm/jobs"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/request"
)

// This file connects the table with the results of jobs. Package jobs decides what opens and closes a failure. The methods
// here do the part that needs the queues: they end the waiter of a failed call, and find out whether its client has
// returned.

// Results returns the results of the jobs of a lock, in no order.
func (m *View) Results(lock string) []*jobs.Result { return m.results.Of(lock) }

// LocksWithResults returns the names of the locks that have results, in no order.
func (m *View) LocksWithResults() []string { return m.results.Locks() }

// AllResults returns the results of all jobs, in no order.
func (m *View) AllResults() []*jobs.Result { return m.results.All() }

// Forgotten lists the open failures for which there was no room. The caller must not change the list.
func (m *View) Forgotten() []jobs.Forgotten { return m.results.Forgotten() }

func (m *View) entryTime() jobs.Time {
	return jobs.Time{Now: m.now, Unix: m.unix, Clock: &m.clock, Format: m.format, Memory: m.memory}
}

func (m *Machine) jobTxn() *jobs.Txn { return m.results.At(m.entryTime(), tableForJobs{m}) }

// tableForJobs answers the questions of the results.
type tableForJobs struct{ *Machine }

// PossibleLocks returns the locks of a hold, and those that its request or its parents would have taken instead.
func (m tableForJobs) PossibleLocks(h *schema.Hold) []string {
	locks := slices.Concat(h.Locks, h.Details().Alternatives)
	if m.format < schema.FormatSameJob {
		return locks
	}
	for _, parent := range m.lineage(m.parentOf(h)) {
		locks = append(locks, parent.Details().Alternatives...)
	}
	if m.format >= schema.FormatLedger && h.Under() != 0 {
		locks = append(locks, request.StaleTicketLock)
	}
	return locks
}

func (m *Machine) giveUp(c schema.GiveUp) schema.Result {
	if m.format < schema.FormatResults {
		return schema.Result{}
	}
	result := schema.Result{Code: schema.NotHeld}
	cl := m.asks.get(c.Ask)
	if cl != nil && cl.wait != nil {
		result, c.Waited = schema.Result{}, cl.wait.Waited(m.ago(0))
		m.endWait(cl, schema.EventWithdrawn, schema.CauseUndelivered)
		m.events[len(m.events)-1].GaveUp = true
	}
	m.jobTxn().NoteGiveUp(&c)
	m.grantWaiters()
	return result
}

// requestOf returns what the command knows of its Acquire.
func requestOf(c *schema.GiveUp) schema.Acquire {
	return schema.Acquire{
		Owner: c.Owner, User: c.User, ID: c.ID, Locks: c.Locks, Process: schema.Process{Host: c.Host}, Job: c.Job, Call: c.Call,
		Extras: schema.Extras{Command: c.Program, Once: c.Window, Retry: c.Retry, Terms: &schema.Terms{Reason: c.Reason}},
	}
}

// failCall is giveUp for a request with a Call. Unless the waiter is lost, each failure has an EventWithdrawn. A call that
// only waits for the result of a run cannot fail.
func (m *Machine) failCall(c schema.GiveUp) schema.Result {
	cl := m.asks.get(c.Ask)
	isKilledStep := cl != nil && cl.wait != nil && m.isKilledStep(&c, cl.wait)
	if c.Lost {
		reason := reasonCutOff
		if m.format >= schema.FormatLedger {
			reason = cmp.Or(c.Reason, reason)
		}
		isCancelled := m.format >= schema.FormatLateNews && m.CancelledBy(c.Ask, c.Owner, c.ID) != ""
		if !isCancelled && !isKilledStep && !m.hasReturned(&c) {
			m.jobTxn().NoteLost(&c, nil, schema.CauseUndelivered, reason)
		}
		return schema.Result{}
	}
	m.jobTxn().TakeBackLost(c.Owner, c.ID)
	if isKilledStep {
		m.excuse(cl.wait)
	}
	var w *schema.Wait
	switch {
	case c.Exit == schema.ExitNotRun:
		return schema.Result{}
	case isKilledStep, cl != nil && cl.wait != nil && m.awaitsResult(cl.wait):
		m.endWait(cl, schema.EventWithdrawn, schema.CauseUndelivered)
		m.grantWaiters()
		return schema.Result{}
	case cl != nil && cl.wait != nil:
		w, c.Waited = cl.wait, cl.wait.Waited(m.ago(0))
		m.endWait(cl, schema.EventWithdrawn, schema.CauseUndelivered)
	case m.needsNoReport(&c):
		return schema.Result{}
	default:
		asked := m.ago(c.Waited)
		m.events = append(m.events, m.waitEvent(schema.EventWithdrawn, &schema.Wait{Request: requestOf(&c), Since: asked.Table, Asked: asked}))
	}
	e := &m.events[len(m.events)-1]
	e.Cause, e.Exit, e.GaveUp = schema.CauseUndelivered, c.Exit, true
	m.jobTxn().NoteFailedCall(&c, w)
	m.grantWaiters()
	return schema.Result{}
}

// needsNoReport reports whether the table has the failure already, or would have skipped the call.
func (m *Machine) needsNoReport(c *schema.GiveUp) bool {
	if m.jobTxn().HasFailure(c) || m.isExcused(c) {
		return true
	}
	a, age, isReported := requestOf(c), c.Waited, c.Exit != schema.ExitUnknown
	if m.format < schema.FormatOnceResults {
		return isReported && m.isCovered(a, m.ago(age)) && !m.hasUnusedGrant(c)
	}
	if !isReported { // a node counts only its own part of the wait
		age += schema.Millis(c.Call.Age)
	}
	a.ImpliedName = c.ImpliedName
	return m.isCovered(a, m.ago(age)) && !m.hasUnusedGrant(c)
}

// hasUnusedGrant reports whether the lock's holder is the failed call itself. A failure comes before the release, and
// that hold is no run that could have skipped the call.
func (m *Machine) hasUnusedGrant(c *schema.GiveUp) bool {
	l := m.locks.get(c.Locks[0])
	if m.format < formatUnusedGrants || l == nil || l.holders.head == nil {
		return false
	}
	h := l.holders.head.claim.hold
	isClientsNote := c.Lost && c.Ask == (schema.Ask{}) // such a note has an ID of its own
	isSameRequest := h.ID == c.ID && c.ID != (schema.RequestID{})
	return h.Owner == c.Owner && (isSameRequest || isClientsNote)
}

// formatUnusedGrants is the first format with hasUnusedGrant.
const formatUnusedGrants = 14

// hasReturned reports whether the client of a lost waiter has been heard over another connection.
func (m *Machine) hasReturned(c *schema.GiveUp) bool {
	who := claimant{c.Owner, c.ID}
	held, claims := m.claimsOf(who, c.Locks)
	for _, cl := range append(claims, held) {
		if cl != nil && cl.ask() != c.Ask {
			return true
		}
	}
	return m.turns.late(who, c.Turn) || m.needsNoReport(c)
}

// loseWaiter ends a waiter whose process, node or host is gone. Its client may never be able to report that.
func (m *Machine) loseWaiter(cl *claim, cause schema.Cause) {
	w := cl.wait
	m.endWait(cl, schema.EventWithdrawn, cause)
	switch isStep := m.jobHasResult(w); {
	case isStep && cause == schema.CauseProcessGone: // after other causes, the client may ask again
		m.excuse(w)
	case !isStep && w.Request.Call.Stated() && !m.awaitsResult(w):
		m.jobTxn().NoteLost(new(w.Request.GiveUp(w.Ask, w.Waited(m.ago(0)))), w, cause, reasonCutOff)
	}
}

// refuseWaiter is dismiss for a request that can no longer be granted. The waiter counts as lost until its client
// reports the failure, because that client may be dead.
func (m *Machine) refuseWaiter(w *schema.Wait, cause schema.Cause, by string) {
	m.dismiss(w, cause, by)
	if cause == schema.CauseUnreserved && w.Request.Wants().Ticket.Inner() && m.isEnded(w.Request.Parent()) {
		m.excuse(w)
		return
	}
	m.noteRefused(w.Request.GiveUp(w.Ask, w.Waited(m.ago(0))), w, cause)
}

// noteRefused counts a refused call as lost. w is its waiter, or nil.
func (m *Machine) noteRefused(c schema.GiveUp, w *schema.Wait, cause schema.Cause) {
	if m.format >= schema.FormatDeaths && c.Call.Stated() {
		m.jobTxn().NoteLost(&c, w, cause, reasonRefused)
	}
}

const (
	reasonCutOff  = "the waiting call was killed or cut off"
	reasonRefused = "the cluster has refused the request"
)

// Mutes returns the mutes. Some may have run out. The caller must not change the list.
func (m *View) Mutes() []jobs.Mute { return m.results.Mutes() }

func (m *Machine) dismissJobs(c schema.Dismiss) schema.Result {
	if m.format < schema.FormatResults || len(c.Failures) > 0 && m.format < schema.FormatFailureIDs {
		return refused(schema.ErrFormat.Error())
	}
	if c.Stated && m.results.SelectsProven(c.Selection) {
		return refused("a selected job has proven its user, and you have only stated that name; prove your name: ask the node of your own host, or use a token, or a certificate from your site's CA")
	}
	d := &jobs.Dismissal{Dismiss: c}
	refusal := m.jobTxn().BeginDismissal(d)
	if refusal != "" {
		return refused(refusal)
	}
	m.runTxn().Excuse(d)
	m.jobTxn().Dismiss(d)
	slices.Sort(d.Changed)
	d.Changed = slices.Compact(d.Changed)
	if len(d.Changed) > 0 || c.For != 0 {
		m.notes = append(m.notes, schema.Note{Action: "dismiss", By: c.By, Lock: c.Lock, Prefix: c.Prefix, Text: d.Describe()}.Shortened())
	}
	var locks names
	locks.add(d.Changed...)
	return schema.Result{Place: len(d.Changed), Locks: locks.list, Owner: d.Stranger}
}

// HandoverTime returns the Unix time at which FormatResults began, for as long as the table may lack open failures
// of the runs that had ended by then. Otherwise it returns 0.
func (m *View) HandoverTime() schema.Millis { return m.results.HandoverTime() }

// beginResults hands the last run of each lock to the results. A backup has no history, so this is all that it keeps.
func (m *Machine) beginResults() {
	var last []schema.EarlierFailure
	for _, h := range m.histories.All() {
		if len(h.Runs) == 0 {
			continue
		}
		r := h.Runs[len(h.Runs)-1]
		run := schema.EarlierRun{Fence: r.Fence, Owner: r.Owner, Host: r.Host, By: r.By, Ended: r.At.Unix + r.Took, Took: r.Took, Cause: r.Cause, Exit: r.Exit}
		last = append(last, schema.EarlierFailure{Lock: h.Lock, User: r.UserName(), Run: run})
	}
	m.jobTxn().Begin(last, m.fence != 0) // a new cluster has nothing to hand over
}

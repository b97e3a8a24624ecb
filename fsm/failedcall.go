package fsm

import (
	"cmp"
	"encoding/binary"

	"github.com/lockerd/lockerd/fsm/schema"
)

// numberOf is a short form of the id, which is 0 only for the zero id.
func numberOf(id schema.RequestID) uint64 {
	if id == (schema.RequestID{}) {
		return 0
	}
	return max(binary.BigEndian.Uint64(id[:])*31+binary.BigEndian.Uint64(id[8:]), 1)
}

// failedRun describes a call without a run. w is its waiter, or nil if the table has none.
func (k *jobClerk) failedRun(c *schema.GiveUp, w *schema.Wait, cause schema.Cause) *JobRun {
	run := &JobRun{
		Owner: c.Owner, Host: c.Host, Ended: k.unix, Waited: c.Waited, Cause: cause, Exit: c.Exit, Job: c.Job,
		Call: c.Call, Program: c.Program, Reason: c.Reason, request: numberOf(c.ID),
		implied: c.ImpliedName, steadyEnd: k.steadyTime(k.now),
	}
	if k.format < schema.FormatLedger {
		return run
	}
	run.spare = c.Spare && !lacksProgram(c.Exit)
	run.steadyCall = callBegan(&c.Call, run.steadyEnd)
	switch {
	case w != nil:
		run.steadyCall = k.callRun(&w.Request, w).steadyCall
	case c.Exit == schema.ExitUnknown: // unlike in a client's report, the age of the call ends at its request
		run.steadyCall -= min(run.steadyCall, c.Waited)
	}
	return run
}

// requestOf returns what the command knows of its Acquire.
func requestOf(c *schema.GiveUp) schema.Acquire {
	return schema.Acquire{
		Owner: c.Owner, User: c.User, ID: c.ID, Locks: c.Locks, Process: schema.Process{Host: c.Host}, Job: c.Job, Call: c.Call,
		Extras: schema.Extras{Command: c.Program, Once: c.Window, Retry: c.Retry, Terms: &schema.Terms{Reason: c.Reason}},
	}
}

// failCall is giveUp for a request with a Call. Unless the waiter is lost, each failure has an EventWithdrawn.
func (m *Machine) failCall(c schema.GiveUp) schema.Result {
	if c.Lost {
		reason := reasonCutOff
		if m.format >= schema.FormatLedger {
			reason = cmp.Or(c.Reason, reason)
		}
		if !m.hasReturned(&c) {
			m.jobClerk().noteLost(&c, nil, schema.CauseUndelivered, reason)
		}
		return schema.Result{}
	}
	m.jobClerk().takeBackLost(c.Owner, c.ID)
	cl := m.asks.get(c.Ask)
	var w *schema.Wait
	switch {
	case c.Exit == schema.ExitNotRun:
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
	m.jobClerk().noteFailedCall(&c, w)
	m.grantWaiters()
	return schema.Result{}
}

// noteFailedCall opens a failure for a call that has ended without a run. w is its waiter, or nil.
func (k *jobClerk) noteFailedCall(c *schema.GiveUp, w *schema.Wait) {
	run := k.failedRun(c, w, schema.CauseUndelivered)
	for _, lock := range c.Locks {
		k.noteCall(lock, c.User, run, c.Once)
	}
	k.trimResults()
}

// needsNoReport reports whether the table has the failure already, or would have skipped the call.
func (m *Machine) needsNoReport(c *schema.GiveUp) bool {
	if m.jobClerk().hasFailure(c) {
		return true
	}
	_, skipped := m.ranFor(new(requestOf(c)), m.ago(c.Waited))
	return skipped && c.Exit != schema.ExitUnknown && !m.hasUnusedGrant(c)
}

// hasFailure reports whether the results know the failure of this call, open or closed.
func (k *jobClerk) hasFailure(c *schema.GiveUp) bool {
	run := k.failedRun(c, nil, schema.CauseUndelivered)
	job := run.jobOf(c.Locks[0], c.User)
	if k.results.inLedger(job, run.request) {
		return true
	}
	for _, known := range [...]*JobRun{k.results.get(job).Failure, k.results.get(job.Summary()).Last} {
		isSameRequest := known != nil && known.request == run.request && run.request != 0
		if isSameRequest && known.Verdict() == schema.VerdictFailed && !k.isLedgersWait(known) {
			return true
		}
	}
	return false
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

// isLedgersWait reports whether only the ledger can tell if a failed wait still counts: its request may have been repeated.
func (k *jobClerk) isLedgersWait(run *JobRun) bool {
	return k.hasLedger(run) && run.Fence == 0 && run.steadyCall != 0 && run.opens()
}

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
	if w.Request.Call.Stated() {
		m.jobClerk().noteLost(new(w.Request.GiveUp(w.Ask, w.Waited(m.ago(0)))), w, cause, reasonCutOff)
	}
}

// refuseWaiter is dismiss for a request that can no longer be granted. The waiter counts as lost until its client
// reports the failure, because that client may be dead.
func (m *Machine) refuseWaiter(w *schema.Wait, cause schema.Cause, by string) {
	m.dismiss(w, cause, by)
	if m.format >= schema.FormatDeaths && w.Request.Call.Stated() {
		m.jobClerk().noteLost(new(w.Request.GiveUp(w.Ask, w.Waited(m.ago(0)))), w, cause, reasonRefused)
	}
}

const (
	reasonCutOff  = "the waiting call was killed or cut off"
	reasonRefused = "the cluster has refused the request"
)

// noteLost opens a failure for a waiter whose client may be dead. It closes if that client is heard again.
func (k *jobClerk) noteLost(c *schema.GiveUp, w *schema.Wait, cause schema.Cause, reason string) {
	run := k.failedRun(c, w, cause)
	run.Reason = reason
	if run.request == 0 || !run.opens() || k.isBackAfterBoot(c, run) {
		return
	}
	for _, lock := range c.Locks {
		id := run.jobOf(lock, c.User)
		if k.results.inLedger(id, run.request) {
			continue
		}
		id.Request = run.request
		k.results.remove(id)
		k.addFailure(id, run)
	}
	k.trimResults()
}

// takeBackLost forgets that the waiter of a request was lost.
func (k *jobClerk) takeBackLost(owner string, id schema.RequestID) {
	if len(k.results.linked) == 0 {
		return
	}
	for j := range k.results.linked[link{kind: lostByRequest, number: numberOf(id)}] {
		if j.Failure.Owner == owner {
			k.closeFailures(j.JobID, remedy{kind: byContact})
		}
	}
}

package fsm

import (
	"cmp"

	"github.com/lockerd/lockerd/fsm/schema"
)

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
			m.jobClerk().NoteLost(&c, nil, schema.CauseUndelivered, reason)
		}
		return schema.Result{}
	}
	m.jobClerk().TakeBackLost(c.Owner, c.ID)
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
	m.jobClerk().NoteFailedCall(&c, w)
	m.grantWaiters()
	return schema.Result{}
}

// needsNoReport reports whether the table has the failure already, or would have skipped the call.
func (m *Machine) needsNoReport(c *schema.GiveUp) bool {
	if m.jobClerk().HasFailure(c) {
		return true
	}
	_, skipped := m.ranFor(new(requestOf(c)), m.ago(c.Waited))
	return skipped && c.Exit != schema.ExitUnknown && !m.hasUnusedGrant(c)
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
	if w.Request.Call.Stated() {
		m.jobClerk().NoteLost(new(w.Request.GiveUp(w.Ask, w.Waited(m.ago(0)))), w, cause, reasonCutOff)
	}
}

// refuseWaiter is dismiss for a request that can no longer be granted. The waiter counts as lost until its client
// reports the failure, because that client may be dead.
func (m *Machine) refuseWaiter(w *schema.Wait, cause schema.Cause, by string) {
	m.dismiss(w, cause, by)
	if m.format >= schema.FormatDeaths && w.Request.Call.Stated() {
		m.jobClerk().NoteLost(new(w.Request.GiveUp(w.Ask, w.Waited(m.ago(0)))), w, cause, reasonRefused)
	}
}

const (
	reasonCutOff  = "the waiting call was killed or cut off"
	reasonRefused = "the cluster has refused the request"
)

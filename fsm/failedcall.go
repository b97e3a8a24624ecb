package fsm

import (
	"cmp"
	"encoding/binary"
	"errors"
)

// FailedCall is the part of a [GiveUp] that needs [FormatCalls]. With it, a GiveUp can report any call that ends without
// a run. Without a Call, it must be zero.
type FailedCall struct {
	Call Call
	ID   RequestID // a second report for the same request adds no failure
	Turn uint64

	// Exit is ExitUnknown for a wait at its time limit, and [Unstarted] for a call that its client reports.
	// ExitNotRun says that the call was ended on purpose, and only takes back Lost.
	Exit   Exit
	Reason string // at most MaxHoldReason bytes

	// Lost says that the waiter's connection has ended, or that it does not answer. The failure is taken back if the
	// client repeats, releases or reports its request.
	Lost bool

	// A reported call has not failed if these values of Acquire.Once and Acquire.Retry would have skipped it.
	Window Millis
	Retry  bool

	ImpliedName bool `json:",omitempty"` // as in [Acquire]

	// Spare says that the call has only waited to replace a running job. Boot is then that of its Process, and
	// otherwise empty. Both are dropped below format 13.
	Spare bool   `json:",omitempty"`
	Boot  string `json:",omitempty"`
}

func (c *GiveUp) callFields(f *fields) {
	c.fields(f)
	c.Call.fields(f)
	f.id((*[16]byte)(&c.ID))
	numberField(f, &c.Turn)
	f.exit(&c.Exit)
	f.text(&c.Reason, MaxHoldReason, "reason")
	f.flag(&c.Lost)
	numberField(f, &c.Window)
	f.flag(&c.Retry)
	if f.reads && !c.Call.stated() {
		f.r.fail("a failed call without its digest")
	}
}

func (c *GiveUp) impliedFields(f *fields) {
	c.callFields(f)
	c.ImpliedName = true
}

func (c *GiveUp) spareFields(f *fields) {
	c.callFields(f)
	f.flag(&c.ImpliedName)
	f.text(&c.Boot, MaxHost, "boot id")
	c.Spare = true
}

func (c GiveUp) validateCall() error {
	switch {
	case !c.Call.stated():
		return errors.New("a failed call needs its digest")
	case len(c.Locks) == 0:
		return errNoLock
	case c.Exit > ExitNotRun && !c.Exit.unstarted():
		return errors.New("a call without a run cannot have the status of one")
	case c.Boot != "" && !c.Spare:
		return errors.New("only the failed call of a spare has a boot id")
	}
	return cmp.Or(c.validate(), c.Call.validate(), checkText("reason", c.Reason, MaxHoldReason), checkText("boot id", c.Boot, MaxHost))
}

// number is a short form of the id, which is 0 only for the zero id.
func (id RequestID) number() uint64 {
	if id == (RequestID{}) {
		return 0
	}
	return max(binary.BigEndian.Uint64(id[:])*31+binary.BigEndian.Uint64(id[8:]), 1)
}

// failedRun describes a call without a run. w is its waiter, or nil if the table has none.
func (m *Machine) failedRun(c *GiveUp, w *Wait, cause Cause) *JobRun {
	run := &JobRun{
		Owner: c.Owner, Host: c.Host, Ended: m.unix, Waited: c.Waited, Cause: cause, Exit: c.Exit, Job: c.Job,
		Call: c.Call, Program: c.Program, Reason: c.Reason, request: c.ID.number(),
		implied: c.ImpliedName, steadyEnd: m.steadyTime(m.now),
	}
	if m.format < formatLedger {
		return run
	}
	run.spare = c.Spare && !c.Exit.lacksProgram()
	run.steadyCall = c.Call.began(run.steadyEnd)
	switch {
	case w != nil:
		run.steadyCall = m.callRun(&w.Request, w).steadyCall
	case c.Exit == ExitUnknown: // unlike in a client's report, the age of the call ends at its request
		run.steadyCall -= min(run.steadyCall, c.Waited)
	}
	return run
}

// request returns what the command knows of its Acquire.
func (c *GiveUp) request() Acquire {
	return Acquire{
		Owner: c.Owner, User: c.User, ID: c.ID, Locks: c.Locks, Process: Process{Host: c.Host}, Job: c.Job, Call: c.Call,
		Extras: Extras{Command: c.Program, Once: c.Window, Retry: c.Retry, Terms: &Terms{Reason: c.Reason}},
	}
}

// failCall is giveUp for a request with a Call. Unless the waiter is lost, each failure has an EventWithdrawn.
func (m *Machine) failCall(c GiveUp) Result {
	if c.Lost {
		reason := reasonCutOff
		if m.format >= formatLedger {
			reason = cmp.Or(c.Reason, reason)
		}
		isCancelled := m.format >= formatLateNews && m.CancelledBy(c.Ask, c.Owner, c.ID) != ""
		if !isCancelled && !m.hasReturned(&c) {
			m.noteLost(&c, nil, CauseUndelivered, reason)
		}
		return Result{}
	}
	m.takeBackLost(c.Owner, c.ID)
	cl := m.asks.get(c.Ask)
	var w *Wait
	switch {
	case c.Exit == ExitNotRun:
		return Result{}
	case cl != nil && cl.wait != nil:
		w, c.Waited = cl.wait, cl.wait.Waited(m.ago(0))
		m.endWait(cl, EventWithdrawn, CauseUndelivered)
	case m.needsNoReport(&c):
		return Result{}
	default:
		asked := m.ago(c.Waited)
		m.events = append(m.events, m.waitEvent(EventWithdrawn, &Wait{Request: c.request(), Since: asked.Table, Asked: asked}))
	}
	e := &m.events[len(m.events)-1]
	e.Cause, e.Exit, e.GaveUp = CauseUndelivered, c.Exit, true
	run := m.failedRun(&c, w, CauseUndelivered)
	for _, lock := range c.Locks {
		m.noteCall(lock, c.User, run, c.Once)
	}
	m.trimResults()
	m.grantWaiters()
	return Result{}
}

// needsNoReport reports whether the table has the failure already, or would have skipped the call.
func (m *Machine) needsNoReport(c *GiveUp) bool {
	run := m.failedRun(c, nil, CauseUndelivered)
	job := run.jobOf(c.Locks[0], c.User)
	if m.results.inLedger(job, run.request) {
		return true
	}
	for _, known := range [...]*JobRun{m.results.get(job).Failure, m.results.get(job.summary()).Last} {
		isSameRequest := known != nil && known.request == run.request && run.request != 0
		if isSameRequest && known.Verdict() == VerdictFailed && !m.isLedgersWait(known) {
			return true
		}
	}
	_, skipped := m.ranFor(new(c.request()), m.ago(c.Waited))
	return skipped && c.Exit != ExitUnknown && !m.hasUnusedGrant(c)
}

// hasUnusedGrant reports whether the lock's holder is the failed call itself. A failure comes before the release, and
// that hold is no run that could have skipped the call.
func (m *Machine) hasUnusedGrant(c *GiveUp) bool {
	l := m.locks.get(c.Locks[0])
	if m.format < formatUnusedGrants || l == nil || l.holders.head == nil {
		return false
	}
	h := l.holders.head.claim.hold
	isClientsNote := c.Lost && c.Ask == (Ask{}) // such a note has an ID of its own
	isSameRequest := h.ID == c.ID && c.ID != (RequestID{})
	return h.Owner == c.Owner && (isSameRequest || isClientsNote)
}

// formatUnusedGrants is the first format with hasUnusedGrant.
const formatUnusedGrants = 14

// isLedgersWait reports whether only the ledger can tell if a failed wait still counts: its request may have been repeated.
func (m *Machine) isLedgersWait(run *JobRun) bool {
	return m.hasLedger(run) && run.Fence == 0 && run.steadyCall != 0 && run.opens()
}

// hasReturned reports whether the client of a lost waiter has been heard over another connection.
func (m *Machine) hasReturned(c *GiveUp) bool {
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
func (m *Machine) loseWaiter(cl *claim, cause Cause) {
	w := cl.wait
	m.endWait(cl, EventWithdrawn, cause)
	if w.Request.Call.stated() {
		m.noteLost(new(w.Request.GiveUp(w.Ask, w.Waited(m.ago(0)))), w, cause, reasonCutOff)
	}
}

// refuseWaiter is dismiss for a request that can no longer be granted. The waiter counts as lost until its client
// reports the failure, because that client may be dead.
func (m *Machine) refuseWaiter(w *Wait, cause Cause, by string) {
	m.dismiss(w, cause, by)
	if m.format >= FormatDeaths && w.Request.Call.stated() {
		m.noteLost(new(w.Request.GiveUp(w.Ask, w.Waited(m.ago(0)))), w, cause, reasonRefused)
	}
}

const (
	reasonCutOff  = "the waiting call was killed or cut off"
	reasonRefused = "the cluster has refused the request"
)

func (m *Machine) noteLost(c *GiveUp, w *Wait, cause Cause, reason string) {
	run := m.failedRun(c, w, cause)
	run.Reason = reason
	if run.request == 0 || !run.opens() || m.isBackAfterBoot(c, run) {
		return
	}
	for _, lock := range c.Locks {
		id := run.jobOf(lock, c.User)
		if m.results.inLedger(id, run.request) {
			continue
		}
		id.Request = run.request
		m.results.remove(id)
		m.addFailure(id, run)
	}
	m.trimResults()
}

// takeBackLost forgets that the waiter of a request was lost.
func (m *Machine) takeBackLost(owner string, id RequestID) {
	if len(m.results.linked) == 0 {
		return
	}
	for j := range m.results.linked[link{kind: lostByRequest, number: id.number()}] {
		if j.Failure.Owner == owner {
			m.closeFailures(j.JobID, remedy{kind: byContact})
		}
	}
}

package fsm

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
)

// Suspension describes a suspended hold, which has no holder because its job is saved on disk.
// It is immutable once it is in the table.
type Suspension struct {
	By      string // who asked for it
	At      Millis
	Context string // the file that the job was saved to; only shown to people
	// ContextID is the id of the checkpoint file that Context names. A job may have been saved to
	// several files under one fence. If it were restarted from an older file, it would repeat work
	// that it has already done. So a Resume must name this id.
	ContextID string
	Job       Fence // the hold's fence when the job was saved; a restart of the job finds the hold by this fence
	Ended     bool  // no process of the job runs any more, so it may be restarted elsewhere
}

// Suspend lets a hold continue without its holder. The hold no longer ends with its process, lease
// or connection. Its owner can neither renew nor release it. A [Resume] gives its locks to a new
// holder. The hold's limit still counts. A repeated Suspend changes nothing, except that it can set
// Ended, which then stays set. A repeated Suspend is refused if its By, Context or ContextID
// differs from the first one's.
//
// Saving a job takes two Suspends. The first comes before the job's processes are ended, so that
// the hold outlives them. The second, with Ended, confirms that they have ended. Only then can the
// hold be resumed.
type Suspend struct {
	Fence     Fence
	By        string
	Context   string // see Suspension
	ContextID string
	Ended     bool
}

// Resume gives the locks of a suspended hold to a new holder, with a new fence. If several programs
// try to resume the same suspension, only one succeeds. The locks, their mode and their slots stay
// what they were. Result is Granted, with the new fence. The new holder then sends a [Renew] to
// confirm that its process runs. With Autounlock, if the process ends before that Renew, the hold is
// suspended again, under the new fence.
//
// From format 8 on, a holder with Autounlock and without a Lease gets the notice and the failover time
// of the saved job. A lease of that job counts as a failover time. The new hold is pinned until a Renew
// says that the job can pause.
type Resume struct {
	Fence      Fence  // of the suspended hold
	ContextID  string // must be the ContextID of the suspension, or Resume is refused
	By         string
	Owner      string
	ID         RequestID
	Limit      Millis // counted from now; 0 = the rest of the suspended hold's limit
	Lease      Millis
	Process    Process
	Autounlock bool
}

func (Suspend) kind() byte { return kindSuspend }
func (Resume) kind() byte  { return kindResume }

const (
	// formatMoves is the first format in which a suspended hold keeps its failover time and its notice.
	formatMoves = 8
	// formatEndingSaves is the first format in which a [Break] respects the notice of a saved job that may still run.
	formatEndingSaves = 11
	// resumedNotice is the notice of a restarted job that had none. It is the default of lockersh.
	resumedNotice = Millis(20_000)
	// pinnedByRestart names the cause of a new hold's pin.
	pinnedByRestart = "a restart that no lockersh has taken over"
)

var errSuspendBy = errors.New("a suspension needs the name of the user who asks for it")

func (c Suspend) validate() error {
	switch {
	case c.Fence == 0:
		return errFence
	case c.By == "":
		return errSuspendBy
	}
	return cmp.Or(
		checkText("user name", c.By, MaxOwner), checkText("context", c.Context, MaxContext),
		checkText("context id", c.ContextID, MaxContextID))
}

func (c Resume) validate() error {
	if c.Fence == 0 {
		return errFence
	}
	return cmp.Or(
		checkText("context id", c.ContextID, MaxContextID), checkText("user name", c.By, MaxOwner), checkText("owner", c.Owner, MaxOwner), checkProcess(c.Process))
}

func (m *Machine) suspend(c Suspend) Result {
	cl := m.holds.byKey.get(uint64(c.Fence))
	if cl == nil || cl.hold.Ending != nil {
		return Result{Code: NotHeld, Fence: c.Fence}
	}
	h := cl.hold
	if h.Details().Guests || len(m.guests[h.Fence]) > 0 && !h.reserved() {
		return refused(fmt.Sprintf("the hold of %s has guests, so it cannot be kept for a saved job", brief(h.Locks[0])))
	}
	if h.Details().Pass != (Pass{}) {
		return refused(fmt.Sprintf("%s is reserved, so it cannot be kept for a saved job", brief(h.Locks[0])))
	}
	if s := h.Suspended; s != nil {
		if s.By != c.By || s.Context != c.Context || s.ContextID != c.ContextID {
			return refused(h.suspendedText())
		}
		if c.Ended && !s.Ended {
			updated, ended := *h, *s
			ended.Ended = true
			updated.Suspended = &ended
			m.replaceHold(cl, &updated)
		}
		return Result{Fence: h.Fence, Locks: h.Locks}
	}
	m.suspendHold(cl, &Suspension{By: c.By, At: m.now, Context: c.Context, ContextID: c.ContextID, Job: c.Fence, Ended: c.Ended}, CauseNone)
	return Result{Fence: h.Fence, Locks: h.Locks}
}

// suspendHold detaches a hold from its request, lease and process, and marks it as suspended.
func (m *Machine) suspendHold(cl *claim, s *Suspension, cause Cause) {
	h := cl.hold
	e := m.holdEvent(EventSuspended, h)
	e.By, e.Context, e.Cause = s.By, s.Context, cause
	updated := *h
	if m.format >= formatMoves {
		d := h.Details()
		d.SavedFailover, d.SavedNotice = min(cmp.Or(h.Failover, h.Lease), MaxFailover), h.Notice
		updated.Detail = d.orNil()
	}
	updated.detach()
	updated.Suspended, updated.Resumed = s, nil
	m.replaceHold(cl, &updated)
	m.events = append(m.events, e)
	m.updateAnswer(h.Ask, Result{Code: Done})
}

// detach clears the fields that tie a hold to a running holder. h must not be in the table yet.
func (h *Hold) detach() {
	h.Ask, h.Attached = Ask{}, false
	h.Lease, h.Autounlock = 0, false
	h.Notice = 0
	h.forgetDeath()
	h.Failover, h.Contact = 0, ContactFresh
	h.setPin(Pin{}, "")
	h.setDue(0)
}

func (m *Machine) resume(ask Ask, c Resume) Result {
	cl := m.holds.byKey.get(uint64(c.Fence))
	if cl == nil {
		return Result{Code: NotHeld, Fence: c.Fence}
	}
	h := cl.hold
	if h.Suspended == nil {
		return refused(fmt.Sprintf("%s is not suspended; it is held by %s", brief(h.Locks[0]), brief(h.Owner)))
	}
	if h.Suspended.ContextID != c.ContextID {
		return refused(h.suspendedText() + ", and this restart uses another file")
	}
	if !h.Suspended.Ended {
		return refused(h.suspendedText() + ", and it may still run on " + brief(h.Process.Host))
	}
	if owner := m.pauseOwner(h.Locks, c.Process); owner != "" {
		return refused(fmt.Sprintf("%s is not granted now %s: see lockctl status", brief(h.Locks[0]), owner))
	}
	if text := m.stoppedText(h); text != "" {
		return refused(text + ", and the saved job needs it: see lockctl pauses")
	}
	if pool := m.strictestPool(h.Locks, c.Limit, 0); pool != nil && c.Limit != 0 && outlasts(c.Limit, h.Limit) {
		return refused(fmt.Sprintf("%s may be held for at most %s: restart the job without a longer time limit", brief(pool.Lock), spanText(pool.MaxHold)))
	}
	me := claimant{c.Owner, c.ID}
	for i := range cl.seats() {
		if s := cl.seats()[i].lock.find(me); s != nil && s.claim != cl {
			return refused(fmt.Sprintf("%s already holds %s, or waits for it", brief(c.Owner), brief(h.Locks[i])))
		}
	}
	e := m.holdEvent(EventReleased, h)
	m.remove(cl)
	e.Cause, e.By = CauseResumed, c.By
	m.events = append(m.events, e)
	limit := c.Limit
	if limit == 0 && h.Limit != 0 {
		limit = max(1, h.Limit-(m.now-h.Granted)) // at least 1, because 0 would mean no limit
	}
	user := h.Details().User
	if m.format >= FormatResults { // the new owner may name another user
		user = h.UserName()
	}
	job := Job{Digest: h.Details().Job.Digest}
	job.Reports = m.format >= formatLedger && h.Details().Job.Reports // the restart's lockersh keeps that promise
	// The new hold begins before grantWaiters runs, so no waiter can get the locks in between.
	resumed := m.grant(ask, Acquire{
		Owner: c.Owner, User: user, Job: job, ID: c.ID, Mode: h.Mode, Slots: h.Slots, Limit: limit, Lease: c.Lease,
		Process: m.intern(c.Process), Autounlock: c.Autounlock, Extras: Extras{Command: h.Command}, Call: h.Call,
		ImpliedName: h.Details().ImpliedName, Anchors: h.Details().Anchors, Proven: h.Details().Proven(), PublicID: h.Details().PublicID(),
	}, h.Locks, nil, h)
	resumed.Run = h.Run // the run goes on; no snapshot shares the new hold yet, so changing it is safe
	if m.format >= formatMoves && c.Autounlock && c.Lease == 0 {
		updated := *resumed
		updated.Notice, updated.Failover = cmp.Or(h.Details().SavedNotice, resumedNotice), h.Details().SavedFailover
		if updated.Failover != 0 {
			updated.setPin(Pin{Turn: 1, Pinned: true}, pinnedByRestart)
		}
		m.replaceHold(m.holds.byKey.get(uint64(resumed.Fence)), &updated)
	}
	m.holdEnded(h.Fence)
	m.grantWaiters()
	return resumed.granted(resumed.Owner, nil)
}

// suspendedText tells a user why a suspended hold cannot be used.
func (h *Hold) suspendedText() string {
	s := h.Suspended
	text := fmt.Sprintf("%s is suspended by %s", brief(h.Locks[0]), brief(s.By))
	if s.Context != "" {
		text += ": its job is in " + brief(s.Context)
	}
	return text
}

// timeToEndSavedJob returns how much longer the job of a suspended hold may take to end or pause, if the program that
// has saved it was interrupted. Its holder learns of the suspension as it would of a break.
func (m *Machine) timeToEndSavedJob(h *Hold) Millis {
	if m.format < formatEndingSaves || h.Suspended == nil || h.Suspended.Ended {
		return 0
	}
	end := h.Suspended.At + h.Details().SavedNotice + h.Details().SavedFailover
	return end - min(end, m.now)
}

func (h *Hold) stillEndingText(left Millis) string {
	return fmt.Sprintf("%s, and it may still run on %s: break the lock again in %d s, or add --now",
		h.suspendedText(), brief(h.Process.Host), (left+999)/1000)
}

func (m *Machine) checkSuspended(h *Hold) error {
	s, d := h.Suspended, h.Details()
	keepsTimes := d.SavedFailover+d.SavedNotice != 0
	timesTooLong := d.SavedFailover > MaxFailover || d.SavedNotice > MaxNotice
	hasHolder := h.Autounlock || h.Lease != 0 || h.Attached || h.Ask != (Ask{})
	switch {
	case timesTooLong || s == nil && keepsTimes:
		return fmt.Errorf("I18: fence %d keeps times for a restart that are too long, or is not suspended", h.Fence)
	case s == nil && h.Resumed == nil:
		return nil
	case s != nil && h.Resumed != nil:
		return fmt.Errorf("I18: fence %d is suspended and resumed", h.Fence)
	case s != nil && hasHolder:
		return fmt.Errorf("I18: fence %d is suspended, but still tied to a holder", h.Fence)
	case s == nil && !h.Resumed.Ended:
		return fmt.Errorf("I18: fence %d was resumed before its job had ended", h.Fence)
	case s == nil:
		s = h.Resumed
	}
	switch {
	case s.At > m.now:
		return fmt.Errorf("I18: fence %d is suspended in the future", h.Fence)
	case s.Job == 0 || s.Job > h.Fence:
		return fmt.Errorf("I18: fence %d belongs to a job that was saved under fence %d", h.Fence, s.Job)
	}
	if err := (Suspend{Fence: h.Fence, By: s.By, Context: s.Context, ContextID: s.ContextID}).validate(); err != nil {
		return fmt.Errorf("I18: fence %d: %w", h.Fence, err)
	}
	return nil
}

func appendSuspension(b []byte, s *Suspension) []byte {
	b = appendString(b, s.By)
	b = binary.AppendUvarint(b, uint64(s.At))
	b = appendString(b, s.Context)
	b = appendString(b, s.ContextID)
	b = binary.AppendUvarint(b, uint64(s.Job))
	return appendBool(b, s.Ended)
}

func (r *reader) suspension() *Suspension {
	return &Suspension{
		By: r.text(MaxOwner, "user name"), At: r.millis(), Context: r.text(MaxContext, "context"),
		ContextID: r.text(MaxContextID, "context id"), Job: Fence(r.uvarint()), Ended: r.bool(),
	}
}

package schema

import (
	"math"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// This file has the two kinds of claims, Hold and Wait, with the deadlines and the standing of a hold. A standing says
// whether a hold is fine, or needs a person.

// A node can deliver a Renew with Attach long after its client has moved on. So a hold remembers
// Renew.Sent of its attachment, and refuses those that were sent earlier.

// FormatSent is the first format with Renew.Sent.
const FormatSent = 13

// IsLateFor reports whether the client has sent this renewal before it last attached to h.
func (c Renew) IsLateFor(h *Hold) bool { return c.Sent != 0 && c.Sent < h.AttachSent() }

// SetAttachSent sets the result of [Hold.AttachSent].
func (h *Hold) SetAttachSent(sent uint64) {
	t := h.troubles()
	t.attachSent = sent
	h.setTrouble(t)
}

// restTime is how long the other processes of a job may outlive a command that was cut short, before the checks report them.
const restTime Millis = 30_000

// NoteCutShort starts restTime. Only the first note counts, because a job with changing processes sends many.
func (h *Hold) NoteCutShort(now Millis) {
	if h.RestDue() == 0 && h.StatedFacts().Kept == fact.KeptCutShort {
		h.SetRestDue(now + restTime)
	}
}

// SetRestDue sets the result of [Hold.RestDue].
func (h *Hold) SetRestDue(at Millis) {
	t := h.troubles()
	t.restDue = at
	h.setTrouble(t)
}

// restIsOverdue reports whether processes have kept the hold for restTime after its command was cut short. That stays
// true if a node names them later, although the node does not know how the command has ended.
func (h *Hold) restIsOverdue(now Millis) bool {
	if due := h.RestDue(); due == 0 || now < due {
		return false
	}
	kept := h.Facts().Kept
	return kept.BySurvivors() && kept != fact.KeptIntended
}

// Expiry returns the first timestamp at which span has certainly passed since from. That is
// from+span+1, because timestamps are rounded down: an event stamped 10 may have happened at 10.9,
// and nothing may end early. ok is false if span is 0 or the sum overflows; both mean never.
func Expiry(from, span Millis) (at Millis, ok bool) {
	if span == 0 || span >= math.MaxUint64-from {
		return 0, false
	}
	return from + span + 1, true
}

// Deadline returns when the hold ends by itself, begins to end, gets ripe, or changes its Contact;
// ok is false if it does none of these.
func (h *Hold) Deadline() (at Millis, ok bool) {
	at, cause := h.NextEnd()
	return at, cause != CauseNone
}

// NextEnd returns the earliest of the hold's deadlines and its cause, or CauseNone.
func (h *Hold) NextEnd() (first Millis, why Cause) {
	consider := func(from, span Millis, cause Cause) {
		if at, ok := Expiry(from, span); ok && (why == CauseNone || at < first) {
			first, why = at, cause
		}
	}
	if h.Ending == nil || h.GivingWay() && !h.IsReserved() {
		consider(h.Granted, h.Limit, CauseLimit)
	} else {
		consider(h.Ending.At, h.EndingTime(), h.Ending.Cause)
	}
	if d := h.Detail; d != nil && !d.Ripe {
		consider(h.Granted, d.PreemptAfter, CausePreempted)
	}
	consider(h.Renewed, h.Lease, CauseLease)
	consider(0, h.ReturnBy(), CauseProcessGone)
	if h.Orphaned() != nil {
		consider(*h.Orphaned(), MoveTime, CauseProcessGone)
	}
	if at, ok := h.ContactDeadline(); ok && (why == CauseNone || at < first) {
		return at, CauseFailover
	}
	return first, why
}

// Hold is one grant. Its fields never change once a method, an event or a snapshot has shown it: the
// table then puts a new Hold in its place, so a snapshot only copies pointers.
type Hold struct {
	Fence      Fence
	Ask        Ask // the latest request that was given this hold
	Owner      string
	ID         RequestID
	Locks      []string // the locks of the request that were granted
	Limit      Millis
	Lease      Millis
	Granted    Millis // time of the grant, or of the latest repeated Acquire; Limit counts from here
	Renewed    Millis // like Granted, but a Renew also sets it; Lease counts from here
	Process    Process
	Slots      uint32
	Mode       Mode
	Contact    Contact // see Failover; the small fields stand together to save memory
	Autounlock bool
	Attached   bool        // Ask is a Renew with Attach, or a repeat with a public id, so withdrawing Ask does not end the hold
	Suspended  *Suspension // nil unless its job is on disk
	Resumed    *Suspension // set by Resume, cleared by Renew; becomes Suspended again if the process ends
	Run        *Start      // nil unless the hold is a run

	Notice  Millis   // see Extras
	Ending  *Ending  // nil unless the holder has been given notice
	trouble *trouble // see [Hold.Orphaned], [Hold.KeptBy] and [Hold.Due]

	Failover Millis // see Extras; counts from Renewed
	Pin      Pin

	// These fields are zero below [FormatPools].
	Began   Moment  // the time of the grant; a repeated Acquire keeps it
	Waited  Millis  // see [Wait.Waited]
	Command string  // see Extras
	Detail  *Detail // see [Hold.Details]

	Call Call `json:",omitzero"` // as in the first request; it is outside the Detail, which most jobs share
}

// Wait is a queued request. Like a Hold, it is never changed once it is in the table. Its place in
// each queue follows from the fields Since, Missed, Request.Priority and QueueNumber.
type Wait struct {
	QueueNumber QueueNumber
	Ask         Ask
	Since       Millis
	Request     Acquire
	Asked       Moment // the request's arrival minus its Age; below [FormatPools], zero without Request.Once
	Missed      Millis // the time that the table had not counted before Since: see Clock

	Returned Millis `json:",omitempty"` // when the client was last back from an outage; 0 = never
	Called   Millis `json:",omitempty"` // the time of its latest [EventRollCall], with the gaps of the Clock; 0 below [FormatOutages]

	Displaces bool `json:",omitempty"` // holders give way to it, so it stands before the waiters without this mark
	Continues bool `json:",omitempty"` // it continues a job that has begun, so it stands before the waiters without a mark

	Deferred bool   `json:",omitempty"` // its user has a full portion of a fair pool, so it stands behind the other waiters
	Admitted Millis `json:",omitempty"` // when a fair pool admitted it, with the gaps of the Clock; it ranks by this time

	Within Fence `json:",omitempty"` // like [Hold.Within], at the request's arrival; needs format 16
}

// Waited returns how long the client has been asking.
func (w *Wait) Waited(now Moment) Millis {
	if w.Asked == (Moment{}) {
		return Moment{Table: w.Since}.Until(now)
	}
	return w.Asked.Until(now)
}

// Node is an [Incarnation] that NodeJoin has opened, and NodeGone has not ended yet.
type Node struct {
	Incarnation Incarnation
	Name        string
	Nonce       [16]byte
	Away        bool   // disconnected from the leader: its waiters are passed over
	Returned    Millis `json:",omitempty"` // the time of its latest [NodeReturned]; 0 = none
}

// Standing says why a hold is fine, or else what is wrong with it. It affects no grant, and is not stored.
type Standing uint8

// The standings. The zero value needs a person.
const (
	StandingUnconfirmed Standing = iota // no reason is known why the hold is fine
	StandingSuspended                   // its job waits for a restart
	StandingStranded                    // see [Hold.Stranded]
	StandingUnsure                      // see [Unsure]
	StandingLate                        // see [Hold.OutlastsNotice]
	StandingSilent                      // its host is silent, and silence does not end it
	StandingOverdue                     // the failover time of a job has passed, so its run may be lost

	// These may be intended, and need a person only if a request waits.

	StandingStopped  // its holder has stopped renewing it, and only its node vouches for it
	StandingFlushing // it waits for a file server, and has no renewals that would show a living holder

	// These are fine, but the table cannot tell a living holder from a dead one.

	StandingUnproven // nothing would end it after its holder's death
	StandingLimited  // only its Limit would

	// These are fine.

	StandingFailingOver // its holder may be gone, and its locks come free by themselves
	StandingEnding      // a clock ends it soon
	StandingReserved    // it is kept for guests, which have standings of their own
	StandingRenewed     // its holder renews it in time
	StandingWatched     // a node, a pidstatd or a tie would report its holder's end

	// This one needs a person. It stands here because the numbers above are released.

	StandingCutShort // its command was cut short a while ago, and other processes keep it

	standings = iota
)

func (s Standing) String() string {
	return word(int(s), "unconfirmed", "suspended", "stranded", "unsure", "late", "silent", "overdue", "stopped", "flushing",
		"unproven", "limited", "failing-over", "ending", "reserved", "renewed", "watched", "cut-short")
}

// Well reports whether the hold is known to be fine.
func (s Standing) Well() bool {
	switch s {
	case StandingFailingOver, StandingEnding, StandingReserved, StandingRenewed, StandingWatched:
		return true
	}
	return false
}

// NeedsPerson reports whether the checks give an alarm. wanted says that a request waits for one of the hold's locks.
func (s Standing) NeedsPerson(wanted bool) bool {
	switch s {
	case StandingUnproven, StandingLimited:
		return false
	case StandingStopped, StandingFlushing:
		return wanted
	}
	return !s.Well()
}

// Standing is the only judge of a hold for the checks. It lists the reasons why a hold is fine, so a state that
// it does not know needs a person.
func (h *Hold) Standing(hosts Hosts, now Millis) Standing {
	if h.IsReserved() {
		return StandingReserved
	}
	answers, watches := hosts.Observes(h)
	if h.Suspended == nil && !h.OutlastsNotice(now) {
		s := h.goodStanding(answers, watches, now)
		lasts := s == StandingWatched || s == StandingRenewed || s == StandingUnproven || s == StandingLimited
		if lasts && h.Ending == nil && h.restIsOverdue(now) {
			return StandingCutShort
		}
		if s != StandingUnconfirmed {
			return s
		}
	}
	return h.badStanding(answers, now)
}

// goodStanding returns StandingUnconfirmed if it knows no reason why the hold is fine.
func (h *Hold) goodStanding(answers, watches bool, now Millis) Standing {
	inTime := !h.Overdue(now) && (answers || h.SilenceLeft(now) > 0)
	noticeRunsOut := h.Ending != nil && h.EndingTime() != 0
	graceRunsOut := h.ReturnBy() != 0 || h.Orphaned() != nil // that needs no word from its host
	mayWork := answers && !h.Stranded() && h.Unsure() == ""
	switch {
	case inTime && h.Contact == ContactWatched:
		return StandingStopped
	case graceRunsOut, inTime && noticeRunsOut:
		return StandingEnding
	case h.EndsBySilence() && h.Contact == ContactFresh && mayWork:
		return StandingRenewed
	case h.EndsBySilence():
		leavesNoJob := inTime || !h.IsRun() && h.Call.Name == ""
		if leavesNoJob && h.Contact.failsOver() {
			return StandingFailingOver
		}
	case mayWork:
		return h.lastingStanding(watches, now)
	}
	return StandingUnconfirmed
}

// failsOver reports whether a hold with a lease or an unpinned Failover gives up its locks if nothing more is heard of it.
func (c Contact) failsOver() bool {
	return c == ContactFresh || c == ContactLate || c == ContactUnwanted || c == ContactWanted || c == ContactForfeit
}

// lastingStanding is goodStanding for a hold that silence does not end, and whose host answers.
func (h *Hold) lastingStanding(watches bool, now Millis) Standing {
	neverRenews := h.Failover == 0
	switch {
	case watches && !h.keptByWrites():
		return StandingWatched
	case h.MayWork(now):
		return StandingRenewed
	case neverRenews && h.keptByWrites():
		return StandingFlushing
	case h.Ending != nil && now > h.Ending.At+h.Notice+1: // only a job that is known to live may take its time to give way
		return StandingUnconfirmed
	case neverRenews && !h.Autounlock && h.Limit != 0:
		return StandingLimited
	case neverRenews && !h.KeptForChild():
		return StandingUnproven
	}
	return StandingUnconfirmed
}

// badStanding only names the trouble of a hold. Each of its results needs a person.
func (h *Hold) badStanding(answers bool, now Millis) Standing {
	switch {
	case h.Suspended != nil:
		return StandingSuspended
	case h.OutlastsNotice(now):
		return StandingLate
	case h.EndsBySilence():
		return StandingOverdue
	case h.Stranded():
		return StandingStranded
	case h.Unsure() != "":
		return StandingUnsure
	case !answers:
		return StandingSilent
	}
	return StandingUnconfirmed
}

// Observes says whether the host of a hold answers, and whether the cluster would learn of the end of its process.
// A host without a record has a connected node, or its holds are new or need no watcher.
func (list Hosts) Observes(h *Hold) (answers, watches bool) {
	r, tied := list.Find(h.Process.Origin()), h.Autounlock && h.Tied()
	switch {
	case r == nil || r.State.Watches():
		endsWithProcess := h.Autounlock && h.Process.Host != "" && h.Process.PID != 0
		return true, tied || endsWithProcess
	case r.State == HostUnwatched:
		return true, tied
	}
	return false, false
}

// Watches reports whether the cluster would learn of the end of a process on such a host.
func (s HostState) Watches() bool { return s == HostConnected || s == HostPolled }

func (h *Hold) keptByWrites() bool { return h.Facts().Kept == fact.KeptWrites }

// OutlastsNotice reports whether the job of an ending hold should have ended by now. A job that gives way may
// take its time to save itself, but the processes that survive its command may not.
func (h *Hold) OutlastsNotice(now Millis) bool {
	if h.Ending == nil || h.IsReserved() {
		return false
	}
	if h.GivingWay() && !h.Facts().Kept.BySurvivors() {
		return false
	}
	due := h.Ending.At + h.Notice
	if h.EndingTime() != 0 && !h.Pin.Pinned { // the cluster may wait this much longer for a holder that is cut off, and pauses
		due += h.Failover
	}
	return now > due+1 // the table ends a hold one millisecond after its time
}

// FormatStay is the first format with [Stay], Vacate.KeepUnsaved and NoteWarning.Kind.
const FormatStay = 10

// Stay says that a job which gives way could not be saved. If only a [Vacate] that lets it stay has asked for
// that, the hold is no longer ending. Any other ending hold is refused. Stay has no event, and can be repeated.
// The result is NotHeld as for a [Move]. It needs format 10.
type Stay struct {
	Owner string
	Fence Fence
}

func (Stay) kind() byte { return kindStay }

func (c *Stay) fields(f *wire.Fields) {
	f.Text(&c.Owner, MaxOwner, "owner")
	wire.NumberField(f, &c.Fence)
}

func (c Stay) validate() error {
	if c.Fence == 0 {
		return errFence
	}
	return wire.CheckText("owner", c.Owner, MaxOwner)
}

// keepingFields are the fields of kindVacateKeeping.
func (c *Vacate) keepingFields(f *wire.Fields) {
	c.fields(f)
	c.KeepUnsaved = true
}

// trouble has the fields of a hold that are zero for most jobs while they are well. A Hold points to them, which
// saves a tenth of its memory. The setters are for a Hold that is not in the table yet.
type trouble struct {
	orphaned *Millis
	keptBy   string
	due      Millis
	pinnedBy string
	restDue  Millis      // when StandingCutShort begins; 0 unless the command was cut short; needs format 13
	stated   *fact.Facts // never changed in place; see [Hold.Facts]; needs format 13
	goneAt   Millis      // needs format 13

	attachSent uint64 // Renew.Sent of the latest attachment; most holds never leave their first connection
	holderSeal Seal   // only the holds of scripts have one; needs format 16
	within     Fence  // only steps have one; needs format 16

	commandExit Exit // needs format 17
}

// CommandExit returns the first KeptBy.Exit of a run with Once, or else ExitUnknown.
func (h *Hold) CommandExit() Exit { return h.troubles().commandExit }

// SetCommandExit sets the result of [Hold.CommandExit].
func (h *Hold) SetCommandExit(e Exit) {
	t := h.troubles()
	t.commandExit = e
	h.setTrouble(t)
}

// HolderSeal returns Acquire.HolderSeal of its user's latest request that had one.
func (h *Hold) HolderSeal() Seal { return h.troubles().holderSeal }

// SetHolderSeal sets the result of [Hold.HolderSeal].
func (h *Hold) SetHolderSeal(s Seal) {
	t := h.troubles()
	t.holderSeal = s
	h.setTrouble(t)
}

// Orphaned returns when the death of Process was reported, or nil: see [ProcessGone].Unwatched.
func (h *Hold) Orphaned() *Millis { return h.troubles().orphaned }

// KeptBy names the processes that keep the hold after its command has ended. It is only shown to people.
func (h *Hold) KeptBy() string { return h.troubles().keptBy }

// Due returns when ContactLate or ContactWanted ends, or else 0.
func (h *Hold) Due() Millis { return h.troubles().due }

// PinnedBy names the processes that pin the hold, if its holder has said so. It is only shown to people.
func (h *Hold) PinnedBy() string { return h.troubles().pinnedBy }

// SetOrphaned sets the result of [Hold.Orphaned].
func (h *Hold) SetOrphaned(at *Millis) {
	t := h.troubles()
	t.orphaned = at
	h.setTrouble(t)
}

// SetKeptBy sets the result of [Hold.KeptBy].
func (h *Hold) SetKeptBy(text string) {
	t := h.troubles()
	t.keptBy = text
	h.setTrouble(t)
}

// SetDue sets the result of [Hold.Due].
func (h *Hold) SetDue(at Millis) {
	t := h.troubles()
	t.due = at
	h.setTrouble(t)
}

// SetPin is [Hold.SetPinOfKind] without a kind.
func (h *Hold) SetPin(p Pin, by string) { h.SetPinOfKind(p, "", by) }

// SetPinOfKind sets the pin. It keeps the kind and the processes only if p pins the hold.
func (h *Hold) SetPinOfKind(p Pin, kind fact.Pin, by string) {
	if !p.Pinned {
		kind, by = "", ""
	}
	h.Pin = p
	h.setPinKind(kind)
	t := h.troubles()
	t.pinnedBy = by
	h.setTrouble(t)
}

// SharesTrouble reports whether no setter has changed Orphaned, KeptBy, Due and their like since h was copied from old.
func (h *Hold) SharesTrouble(old *Hold) bool { return h.trouble == old.trouble }

// AttachSent returns Renew.Sent of the latest attachment, or 0.
func (h *Hold) AttachSent() uint64 { return h.troubles().attachSent }

// RestDue returns when [StandingCutShort] begins, or 0 unless the command was cut short.
func (h *Hold) RestDue() Millis { return h.troubles().restDue }

func (h *Hold) troubles() trouble {
	if h.trouble == nil {
		return trouble{}
	}
	return *h.trouble
}

func (h *Hold) setTrouble(t trouble) {
	switch t {
	case h.troubles(): // an unchanged pointer shows renew that nothing has changed
	case trouble{}:
		h.trouble = nil
	default:
		h.trouble = new(t)
	}
}

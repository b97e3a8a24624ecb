package fsm

import (
	"cmp"
	"fmt"

	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/rules/request"
)

const (
	// MaxNotice is the longest [Extras].Notice: one hour.
	MaxNotice = Millis(request.MaxNotice)

	// MoveTime is how long an orphaned hold waits for a [Move]: see [ProcessGone].
	MoveTime = Millis(2000)

	// MaxKeptBy is the largest size of [KeptBy].Text, in bytes.
	MaxKeptBy = 512

	// formatRepeatedMoves is the first format in which a late copy of a [Move] leaves the hold's KeptBy alone.
	formatRepeatedMoves = 11
)

// Ending says why a hold must end. The hold lasts until its holder has ended the job, but at most
// for [Hold.EndingTime]. An Ending is never changed.
type Ending struct {
	Cause Cause  // CauseBroken, CauseLimit, CauseReplaced, CauseUnreserved or one that GivesWay; any cause if the hold lingers
	By    string // empty with CauseLimit
	At    Millis // Hold.Notice counts from here

	// These fields need CauseBroken and format 15: see Wary breaks in the package comment.
	Wary     bool `json:",omitempty"` // as in the [Break]
	Outlived bool `json:",omitempty"` // the holder was seen alive when its time was over
}

// EndingTime returns how long an ending hold may last after Ending.At. That is its Notice, or longer
// with a Failover: a holder that is cut off works on until that time has passed since its last renewal.
// The answer to a later renewal tells of the Ending, so renewals gain at most Failover in all.
// The result is 0 if no time ends the hold: see Awaited holds, Wary breaks and Giving way in the package comment.
func (h *Hold) EndingTime() Millis {
	if h.GivingWay() {
		return 0
	}
	if h.Ending.Outlived {
		return h.limitedTime()
	}
	if h.awaited() {
		return h.awaitedTime()
	}
	paused := max(h.Renewed+h.Failover, h.Ending.At) - h.Ending.At
	return min(max(paused, h.Notice), h.Notice+h.Failover)
}

// Move ties a hold to another process of the same host. The hold keeps its fence, request and
// deadlines. It is no longer orphaned or stranded, and loses its KeptBy. The result is NotHeld if the hold has
// ended, is suspended, or has another owner.
type Move struct {
	Owner   string
	Fence   Fence
	Process Process
}

// KeptBy sets Hold.KeptBy. The result is NotHeld as for a [Move], but an empty Owner matches any hold.
type KeptBy struct {
	Owner string
	Fence Fence
	Text  string
	Kind  fact.Kept `json:",omitempty"` // what Text names, for programs; it is dropped below format 13
}

func (Move) kind() byte { return kindMove }

func (c KeptBy) kind() byte {
	if c.Kind != "" {
		return kindKeptByKind
	}
	return kindKeptBy
}

func (c Move) validate() error {
	switch {
	case c.Fence == 0:
		return errFence
	case c.Process.Host == "" || c.Process.PID == 0:
		return errNoPID
	}
	return cmp.Or(checkText("owner", c.Owner, MaxOwner), checkProcess(c.Process))
}

func (c KeptBy) validate() error {
	if c.Fence == 0 {
		return errFence
	}
	return cmp.Or(checkText("owner", c.Owner, MaxOwner), checkText("list of processes", c.Text, MaxKeptBy),
		checkText("kind of processes", string(c.Kind), fact.MaxKind))
}

// evict takes a hold away from its holder. A hold without a Notice ends at once, and the caller must
// call grantWaiters. Any other hold begins to end, unless it is ending already.
func (m *Machine) evict(c *claim, cause Cause, by string) {
	if c.hold.Notice == 0 {
		m.endHold(c, cause, by)
		return
	}
	m.giveNotice(c, cause, by)
}

func (m *Machine) giveNotice(c *claim, cause Cause, by string) {
	if c.hold.takesNotice(cause) {
		m.beginEnding(c, Ending{Cause: cause, By: by})
	}
}

// beginEnding starts the notice of a hold, in place of any earlier one.
func (m *Machine) beginEnding(c *claim, ending Ending) {
	h := *c.hold
	ending.At, h.Ending = m.now, &ending
	m.replaceHold(c, &h)
	e := m.holdEvent(EventEnding, &h)
	e.Cause, e.By = ending.Cause, ending.By
	m.events = append(m.events, e)
	// A node that has lost the answer to its request may lose the event too.
	m.amendAnswer(h.Ask, func(r *Result) { r.Ending = h.Ending })
	m.noticeGuests(c)
}

// orphan makes a hold end after MoveTime. A repeated report does not extend that time.
func (m *Machine) orphan(c *claim) {
	if c.hold.Orphaned() == nil {
		h := *c.hold
		h.setOrphaned(new(m.now))
		m.replaceHold(c, &h)
	}
}

// usable returns the hold that an owner may change, or nil and the result for the command.
func (m *Machine) usable(owner string, f Fence) (*claim, Result) {
	switch cl := m.holds.byKey.get(uint64(f)); {
	case cl == nil || cl.hold.Owner != owner || cl.hold.reserved():
		return nil, Result{Code: NotHeld, Fence: f}
	case cl.hold.Suspended != nil:
		return nil, Result{Code: NotHeld, Fence: f, Reason: cl.hold.suspendedText()}
	default:
		return cl, Result{}
	}
}

func (m *Machine) move(c Move) Result {
	cl, notHeld := m.usable(c.Owner, c.Fence)
	if cl == nil {
		return notHeld
	}
	h := *cl.hold
	if h.Process.Host != c.Process.Host || h.Process.Boot != c.Process.Boot {
		return refused("a hold can move only to a process of the same host, boot and pid namespace")
	}
	h.Process, h.Autounlock = m.intern(c.Process), h.Autounlock || h.Stranded()
	h.forgetDeath()
	if m.format >= formatRepeatedMoves && h.Process == cl.hold.Process && !cl.hold.Stranded() {
		h.setKept(cl.hold.stated().Kept, cl.hold.KeptBy())
	}
	m.replaceHold(cl, &h)
	m.events = append(m.events, m.holdEvent(EventRenewed, &h))
	return Result{Fence: h.Fence, Locks: h.Locks}
}

func (m *Machine) keptBy(c KeptBy) Result { return m.noteKeptBy(c, false) }

func (m *Machine) noteKeptBy(c KeptBy, isChild bool) Result {
	if h := m.Hold(c.Fence); h != nil && c.Owner == "" {
		c.Owner = h.Owner
	}
	cl, notHeld := m.usable(c.Owner, c.Fence)
	if cl == nil {
		return notHeld
	}
	h := *cl.hold
	h.setKept(h.keptAfter(c.Kind), c.Text)
	h.noteCutShort(m.now)
	h.setChild(isChild)
	m.replaceHold(cl, &h)
	return Result{Fence: h.Fence, Locks: h.Locks}
}

func (m *Machine) checkNotice(h *Hold) error {
	mayBeEnding := h.Notice != 0 || h.reserved()
	mayBeOrphaned := h.Notice != 0 && h.Autounlock
	switch {
	case h.ReturnBy() != 0 && !h.Autounlock:
		return fmt.Errorf("I22: fence %d awaits the return of its holder without autounlock", h.Fence)
	case h.noticeFlags() == 0:
	case m.format < FormatNotice || h.Suspended != nil:
		return fmt.Errorf("I22: fence %d has a notice, a failover time or a list of processes, but is suspended or of format %d", h.Fence, m.format)
	case h.Notice > MaxNotice:
		return fmt.Errorf("I22: the notice of fence %d is too long", h.Fence)
	case h.Ending != nil && (!mayBeEnding || h.Ending.At > m.now):
		return fmt.Errorf("I22: fence %d is ending without a notice, or in the future", h.Fence)
	case h.Ending != nil && h.Ending.Wary && m.format < formatWary:
		return fmt.Errorf("I22: fence %d has a wary break in format %d", h.Fence, m.format)
	case h.Orphaned() != nil && (!mayBeOrphaned || *h.Orphaned() > m.now):
		return fmt.Errorf("I22: fence %d is orphaned without a notice and autounlock, or in the future", h.Fence)
	}
	return nil
}

// These flags say which fields of [FormatNotice] an encoded hold has.
const (
	holdNotice = 1 << iota
	holdEnding
	holdOrphaned
	holdKeptBy
	holdFailover
	holdPinnedBy // needs FormatOutages
)

func (h *Hold) noticeFlags() byte {
	return flagIf(h.Notice != 0, holdNotice) | flagIf(h.Ending != nil, holdEnding) |
		flagIf(h.Orphaned() != nil, holdOrphaned) | flagIf(h.KeptBy() != "", holdKeptBy) | flagIf(h.Failover != 0, holdFailover) |
		flagIf(h.PinnedBy() != "", holdPinnedBy)
}

// appendNotice writes the flags as a uvarint, and then the fields that are set.
func appendNotice(b []byte, h *Hold) []byte {
	b = appendUvarints(b, uint64(h.noticeFlags()))
	if h.Notice != 0 {
		b = appendUvarints(b, h.Notice)
	}
	if h.Ending != nil {
		b = appendEnding(b, h.Ending)
	}
	if h.Orphaned() != nil {
		b = appendUvarints(b, *h.Orphaned())
	}
	if h.KeptBy() != "" {
		b = appendString(b, h.KeptBy())
	}
	if h.Failover != 0 {
		b = appendFailover(b, h)
	}
	if h.PinnedBy() != "" {
		b = appendString(b, h.PinnedBy())
	}
	return b
}

func (r *reader) notice(h *Hold) {
	flags := r.uvarint()
	if flags&holdNotice != 0 {
		h.Notice = r.millis()
	}
	if flags&holdEnding != 0 {
		h.Ending = r.ending()
	}
	if flags&holdOrphaned != 0 {
		h.setOrphaned(new(r.millis()))
	}
	if flags&holdKeptBy != 0 {
		h.setKeptBy(r.text(MaxKeptBy, "list of processes"))
	}
	if flags&holdFailover != 0 {
		r.failover(h)
	}
	if flags&holdPinnedBy != 0 {
		h.setPin(h.Pin, r.text(MaxKeptBy, "list of processes"))
	}
	if flags == 0 || flags != uint64(h.noticeFlags()) {
		r.fail("a hold without the fields that its flags %#x announce", flags)
	}
}

// These flags share a byte with the cause of an encoded Ending.
const (
	endingWary     = 0x80
	endingOutlived = 0x40
)

func appendEnding(b []byte, e *Ending) []byte {
	first := byte(e.Cause) | flagIf(e.Wary, endingWary) | flagIf(e.Outlived, endingOutlived)
	return appendUvarints(appendString(append(b, first), e.By), e.At)
}

func (r *reader) ending() *Ending {
	first := r.byte()
	e := &Ending{Cause: Cause(first &^ (endingWary | endingOutlived)), By: r.text(MaxOwner, "user name"), At: r.millis()}
	e.Wary, e.Outlived = first&endingWary != 0, first&endingOutlived != 0
	strayWary, strayOutlived := e.Wary && e.Cause != CauseBroken, e.Outlived && !e.Wary
	if strayWary || strayOutlived {
		r.fail("a hold cannot be ending with cause %d", first)
	}
	if e.Cause == CauseNone || e.Cause > CauseUnreserved && !e.Cause.GivesWay() {
		r.fail("a hold cannot be ending with cause %d", e.Cause)
	}
	return e
}

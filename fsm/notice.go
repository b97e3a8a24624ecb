package fsm

import (
	"fmt"

	"github.com/lockerd/lockerd/fsm/schema"
)

// evict takes a hold away from its holder. A hold without a Notice ends at once, and the caller must
// call grantWaiters. Any other hold begins to end, unless it is ending already.
func (m *Machine) evict(c *claim, cause schema.Cause, by string) {
	if c.hold.Notice == 0 {
		m.endHold(c, cause, by)
		return
	}
	m.giveNotice(c, cause, by)
}

func (m *Machine) giveNotice(c *claim, cause schema.Cause, by string) {
	if takesNotice(c.hold, cause) {
		m.beginEnding(c, schema.Ending{Cause: cause, By: by})
	}
}

// beginEnding starts the notice of a hold, in place of any earlier one.
func (m *Machine) beginEnding(c *claim, ending schema.Ending) {
	h := *c.hold
	ending.At, h.Ending = m.now, &ending
	m.replaceHold(c, &h)
	e := m.holdEvent(schema.EventEnding, &h)
	e.Cause, e.By = ending.Cause, ending.By
	m.events = append(m.events, e)
	// A node that has lost the answer to its request may lose the event too.
	m.amendAnswer(h.Ask, func(r *schema.Result) { r.Ending = h.Ending })
	m.noticeGuests(c)
}

// orphan makes a hold end after MoveTime. A repeated report does not extend that time.
func (m *Machine) orphan(c *claim) {
	if c.hold.Orphaned() == nil {
		h := *c.hold
		h.SetOrphaned(new(m.now))
		m.replaceHold(c, &h)
	}
}

// usable returns the hold that an owner may change, or nil and the result for the command.
func (m *Machine) usable(owner string, f schema.Fence) (*claim, schema.Result) {
	switch cl := m.holds.byKey.get(uint64(f)); {
	case cl == nil || cl.hold.Owner != owner || cl.hold.IsReserved():
		return nil, schema.Result{Code: schema.NotHeld, Fence: f}
	case cl.hold.Suspended != nil:
		return nil, schema.Result{Code: schema.NotHeld, Fence: f, Reason: suspendedText(cl.hold)}
	default:
		return cl, schema.Result{}
	}
}

func (m *Machine) move(c schema.Move) schema.Result {
	cl, notHeld := m.usable(c.Owner, c.Fence)
	if cl == nil {
		return notHeld
	}
	h := *cl.hold
	if h.Process.Host != c.Process.Host || h.Process.Boot != c.Process.Boot {
		return refused("a hold can move only to a process of the same host, boot and pid namespace")
	}
	h.Process, h.Autounlock = m.intern(c.Process), h.Autounlock || h.Stranded()
	forgetDeath(&h)
	if m.format >= schema.FormatRepeatedMoves && h.Process == cl.hold.Process && !cl.hold.Stranded() {
		setKept(&h, cl.hold.StatedFacts().Kept, cl.hold.KeptBy())
	}
	m.replaceHold(cl, &h)
	m.events = append(m.events, m.holdEvent(schema.EventRenewed, &h))
	return schema.Result{Fence: h.Fence, Locks: h.Locks}
}

func (m *Machine) keptBy(c schema.KeptBy) schema.Result { return m.noteKeptBy(c, false) }

func (m *Machine) noteKeptBy(c schema.KeptBy, isChild bool) schema.Result {
	if h := m.Hold(c.Fence); h != nil && c.Owner == "" {
		c.Owner = h.Owner
	}
	cl, notHeld := m.usable(c.Owner, c.Fence)
	if cl == nil {
		return notHeld
	}
	h := *cl.hold
	setKept(&h, keptAfter(&h, c.Kind), c.Text)
	h.NoteCutShort(m.now)
	setChild(&h, isChild)
	m.replaceHold(cl, &h)
	return schema.Result{Fence: h.Fence, Locks: h.Locks}
}

func (m checker) checkNotice(h *schema.Hold) error {
	mayBeEnding := h.Notice != 0 || h.IsReserved()
	mayBeOrphaned := h.Notice != 0 && h.Autounlock
	switch {
	case h.ReturnBy() != 0 && !h.Autounlock:
		return fmt.Errorf("I22: fence %d awaits the return of its holder without autounlock", h.Fence)
	case h.NoticeFlags() == 0:
	case m.format < schema.FormatNotice || h.Suspended != nil:
		return fmt.Errorf("I22: fence %d has a notice, a failover time or a list of processes, but is suspended or of format %d", h.Fence, m.format)
	case h.Notice > schema.MaxNotice:
		return fmt.Errorf("I22: the notice of fence %d is too long", h.Fence)
	case h.Ending != nil && (!mayBeEnding || h.Ending.At > m.now):
		return fmt.Errorf("I22: fence %d is ending without a notice, or in the future", h.Fence)
	case h.Ending != nil && h.Ending.Wary && m.format < schema.FormatWary:
		return fmt.Errorf("I22: fence %d has a wary break in format %d", h.Fence, m.format)
	case h.Orphaned() != nil && (!mayBeOrphaned || *h.Orphaned() > m.now):
		return fmt.Errorf("I22: fence %d is orphaned without a notice and autounlock, or in the future", h.Fence)
	}
	return nil
}

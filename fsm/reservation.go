package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// Seal is a hash of the secret in a reservation's ticket. The table never sees the secret itself.
type Seal [16]byte

// Pass stands for the ticket of a reservation. (A [Ticket] is the number of a waiter.)
type Pass struct {
	Fence Fence
	Seal  Seal
}

// Reserve says that the ticket has reached its user. From now on, the reservation lasts without its
// request, process and lease. The result has its Fence, Locks and Slots, or is NotHeld with a Reason.
// Reserve may be repeated.
type Reserve struct{ Pass Pass }

// Unreserve ends a reservation, which must have all of Locks. Result.Ending is set if it lasts until
// its guests have ended. The result is NotHeld, with a Reason, if the ticket is stale.
type Unreserve struct {
	Pass  Pass
	Locks []string
	By    string
}

func (Reserve) isCommand()   {}
func (Unreserve) isCommand() {}

// ReasonStale is the Reason for a Pass that fits no reservation.
const ReasonStale = "its reservation has ended, or it is not a ticket of this cluster"

var errPass = errors.New("no ticket is given")

func (p Pass) validate() error {
	if p.Fence == 0 || p.Seal == (Seal{}) {
		return errPass
	}
	return nil
}

func (c Unreserve) validate() error {
	return cmp.Or(c.Pass.validate(), checkNames(c.Locks), checkText("user name", c.By, MaxOwner))
}

// Reserves reports whether a request or a hold with this Pass is for a reservation.
func (p Pass) Reserves() bool { return p.Fence == 0 && p.Seal != Seal{} }

// Under returns the fence of the reservation whose guest the hold is, or 0.
func (h *Hold) Under() Fence {
	if h.Detail == nil {
		return 0
	}
	return h.Detail.Pass.Fence
}

func (h *Hold) reserved() bool { return h.Detail != nil && h.Detail.Reserved }

func (h *Hold) reservedText() string {
	return fmt.Sprintf("%s is reserved, and only its ticket or a break ends that", brief(h.Locks[0]))
}

// reservation returns the reservation of a pass, or nil and the result for the command.
func (m *Machine) reservation(p Pass, locks []string) (*claim, Result) {
	c := m.holds.byKey[uint64(p.Fence)]
	if c == nil || c.hold.Details().Pass != (Pass{Seal: p.Seal}) {
		return nil, Result{Code: NotHeld, Reason: ReasonStale}
	}
	for _, name := range locks {
		if !slices.Contains(c.hold.Locks, name) {
			return nil, Result{Code: NotHeld, Reason: fmt.Sprintf("it is for %s, not for %s", brief(c.hold.Locks[0]), brief(name))}
		}
	}
	return c, Result{}
}

// reserve carries out a Reserve. The reservation must have all the locks.
func (m *Machine) reserve(p Pass, locks []string) Result {
	c, stale := m.reservation(p, locks)
	switch {
	case c == nil:
		return stale
	case c.hold.Ending != nil:
		return Result{Code: NotHeld, Reason: ReasonStale}
	case uint64(p.Fence) <= m.floor:
		return Result{Code: NotHeld, Reason: "the cluster was restored, and cannot tell whether the reservation had ended: unreserve with this ticket, and reserve again"}
	}
	if h, d := *c.hold, *c.hold.Detail; !d.Reserved {
		m.supersede(c, Ask{})
		h.detach()
		d.Reserved, h.Detail, h.Process = true, &d, Process{}
		m.replaceHold(c, &h)
		m.events = append(m.events, m.holdEvent(EventRenewed, &h))
	}
	return Result{Fence: p.Fence, Locks: c.hold.Locks, Slots: c.hold.Detail.Numbers, Takes: c.hold.Detail.Takes}
}

// admitGuest answers a request under a reservation.
func (m *Machine) admitGuest(ask Ask, a Acquire) Result {
	if r := m.reserve(a.Terms.Pass, a.Locks); r.Code != Done {
		return r
	}
	host := m.Hold(a.Terms.Pass.Fence)
	a.Locks, a.Choice, a.Mode, a.Slots = host.Locks, All, host.Mode, host.Slots
	switch held, waits := m.claimsOf(claimant{a.Owner, a.ID}, a.Locks); {
	case held != nil:
		return m.reenter(ask, a, held)
	case len(waits) > 0:
		return refused(fmt.Sprintf("this owner already waits for %s without the ticket", brief(a.Locks[0])))
	case m.drained(a.Process):
		return refused(fmt.Sprintf("the host %s is drained: see lockctl pauses", brief(a.Process.Host)))
	}
	return m.grant(ask, a, a.Locks, nil, host).granted(m.blocker(a.Locks), nil)
}

func (m *Machine) unreserve(u Unreserve) Result {
	c, stale := m.reservation(u.Pass, u.Locks)
	if c == nil {
		return stale
	}
	m.endHold(c, CauseUnreserved, u.By)
	m.grantWaiters()
	r := Result{Locks: c.hold.Locks}
	if h := m.Hold(u.Pass.Fence); h != nil {
		r.Ending = h.Ending
	}
	return r
}

// guests returns the holds under a hold, by fence.
func (c *claim) guests() (list []*claim) {
	for s := c.seats()[0].next; s != nil && c.hold.reserved(); s = s.next {
		if s.claim.hold.Under() == c.hold.Fence {
			list = append(list, s.claim)
		}
	}
	return list
}

// awaitGuests reports whether a hold cannot end yet, because it has guests. It gives them notice.
func (m *Machine) awaitGuests(c *claim, cause Cause, by string) bool {
	guests := c.guests()
	if len(guests) == 0 {
		return false
	}
	if cause != CauseBroken && cause != CauseLimit {
		cause = CauseUnreserved
	}
	m.giveNotice(c, cause, by)
	for _, g := range guests {
		if g.hold.Notice != 0 {
			m.giveNotice(g, cause, by)
		}
	}
	return true
}

// guestEnded ends an ending reservation after its last guest. The caller must call grantWaiters.
func (m *Machine) guestEnded(reservation Fence) {
	if c := m.holds.byKey[uint64(reservation)]; c != nil && c.hold.Ending != nil && len(c.guests()) == 0 {
		m.endHold(c, c.hold.Ending.Cause, c.hold.Ending.By)
	}
}

func (m *Machine) checkReservations() error {
	for _, c := range m.holds.claims {
		h := c.hold
		if h.Detail == nil {
			continue
		}
		switch d, host := h.Detail, m.Hold(h.Under()); {
		case d.Pass != Pass{} && h.hasSuspension():
			return fmt.Errorf("I27: fence %d has a ticket, and is suspended", h.Fence)
		case d.Reserved && (!d.Pass.Reserves() || h.Ask != Ask{} || h.Process != Process{} || h.Lease != 0 || h.Attended()):
			return fmt.Errorf("I27: the reservation %d has no seal, or depends on a holder", h.Fence)
		case d.Reserved && h.Ending != nil && len(c.guests()) == 0:
			return fmt.Errorf("I27: the reservation %d is ending, but has no guests", h.Fence)
		case h.Under() == 0:
		case host == nil || !host.reserved() || host.Fence > h.Fence || !slices.Equal(host.Locks, h.Locks) || !slices.Equal(host.Detail.Numbers, d.Numbers):
			return fmt.Errorf("I27: the guest %d has no reservation with the same locks and slots", h.Fence)
		case host.Ending != nil && h.Notice != 0 && h.Ending == nil:
			return fmt.Errorf("I27: the guest %d has not been given notice", h.Fence)
		}
	}
	for _, c := range m.waits.claims {
		if c.wait.Request.Wants().Pass.Fence != 0 {
			return fmt.Errorf("I27: ticket %d waits as a guest", c.wait.Ticket)
		}
	}
	return nil
}

func appendPass(b []byte, p Pass) []byte { return appendID(appendUvarints(b, p.Fence), p.Seal) }

func (r *reader) pass() Pass { return Pass{Fence: Fence(r.uvarint()), Seal: r.id()} }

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

func (Reserve) kind() byte   { return kindReserve }
func (Unreserve) kind() byte { return kindUnreserve }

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

// Reserves reports whether a request or a hold with this Pass gives out a ticket: see [Hold.IsReservation].
func (p Pass) Reserves() bool { return p.Fence == 0 && p.Seal != Seal{} }

// Under returns the fence of a guest's parent, or 0.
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
	c := m.ticketHolder(p)
	if c == nil {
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
	case c.hold.Ending != nil && c.hold.Detail.Guests:
		return Result{Code: NotHeld, Reason: "its job has ended, or is ending"}
	case c.hold.Ending != nil:
		return Result{Code: NotHeld, Reason: ReasonStale}
	case uint64(p.Fence) <= m.floor:
		return Result{Code: NotHeld, Reason: "the cluster was restored, and cannot tell whether the reservation had ended: unreserve with this ticket, and reserve again"}
	}
	if !c.hold.Detail.Guests {
		m.dropHolder(c, ExitUnknown)
	}
	return Result{Fence: p.Fence, Locks: c.hold.Locks, Slots: c.hold.Detail.Numbers, Takes: c.hold.Detail.Takes}
}

// dropHolder makes a parent independent of its request, process and lease.
func (m *Machine) dropHolder(c *claim, exit Exit) {
	h := *c.hold
	if h.reserved() {
		return
	}
	m.supersede(c, Ask{})
	h.detach()
	d := h.Details()
	d.Reserved, d.Awaited, d.Exit, h.Detail = true, false, exit, &d
	if h.IsReservation() { // the record of a run names its host
		h.Process = Process{}
	}
	m.replaceHold(c, &h)
	m.events = append(m.events, m.holdEvent(EventRenewed, &h))
}

func (m *Machine) unreserve(u Unreserve) Result {
	c, stale := m.reservation(u.Pass, u.Locks)
	if c == nil {
		return stale
	}
	if c.hold.Detail.Guests {
		return refused("the ticket belongs to a job, not to a reservation: end that job, or use lockctl break --fence")
	}
	m.endHold(c, CauseUnreserved, u.By)
	m.grantWaiters()
	r := Result{Locks: c.hold.Locks}
	if h := m.Hold(u.Pass.Fence); h != nil {
		r.Ending = h.Ending
	}
	return r
}

func appendPass(b []byte, p Pass) []byte { return appendID(appendUvarints(b, p.Fence), p.Seal) }

func (r *reader) pass() Pass { return Pass{Fence: Fence(r.uvarint()), Seal: r.id()} }

package schema

import (
	"cmp"
	"errors"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
)

// This file has the records for holds under other holds. A guest runs under a parent, and a reservation is a parent without
// a holder. See Guests in the comment of package fsm.

// IsInner reports whether the hold runs inside the job of its parent: see [Ticket.Inner].
func (h *Hold) IsInner() bool { return h.Detail != nil && h.Detail.Ticket.Inner() }

// ShowsTicket reports whether the hold is a guest that has shown the ticket of its parent.
func (h *Hold) ShowsTicket() bool { return h.Under() != 0 && !h.IsInner() }

// IsAwaited reports whether the hold outlasts its notice.
func (h *Hold) IsAwaited() bool {
	switch {
	case h.Detail == nil || !h.Detail.Awaited:
		return false
	case h.ShowsTicket():
		return true
	case h.Ending == nil:
		return false
	case h.IsInner():
		return h.Ending.Cause != CauseBroken
	}
	return h.Ending.Cause == CauseReplaced
}

// awaitedTime is EndingTime for an awaited hold. Only the holder's own clock stops it without
// contact: it pauses after its Failover, and ends after its Limit.
func (h *Hold) awaitedTime() Millis {
	if h.Failover != 0 && !h.Pin.Pinned {
		return max(h.Notice, h.Ending.until(h.Renewed+h.Failover))
	}
	return h.limitedTime()
}

// limitedTime is EndingTime if only the hold's Limit counts.
func (h *Hold) limitedTime() Millis {
	if h.Limit != 0 && h.Limit < MaxTime {
		return h.Ending.until(max(h.Granted+h.Limit, h.Renewed)) + h.Notice
	}
	return 0
}

func (e *Ending) until(at Millis) Millis { return max(at, e.At) - e.At }

// Extend is a [Reserve] that also sets a new end: the reservation lasts for this time from now on. The
// new end may be earlier than the old one. Extend needs format 7.
type Extend struct {
	Ticket Ticket
	For    Millis
}

func (Extend) kind() byte { return kindExtend }

func (c Extend) validate() error {
	if c.For == 0 || c.For > MaxTime {
		return errors.New("the new time of the reservation is 0, or too long")
	}
	return c.Ticket.validate()
}

// FormatGuests is the first format with Acquire.Guests, with parts, and with guests that are awaited.
const FormatGuests = 7

// Inner reports whether a guest with this Ticket runs inside its parent's job, and shows no ticket.
func (p Ticket) Inner() bool { return p.Fence != 0 && p.Seal == Seal{} }

// Parent returns the fence of the hold under which the request wants to run, or 0.
func (a *Acquire) Parent() Fence {
	if a.Terms == nil {
		return 0
	}
	return a.Terms.Ticket.Fence
}

// Lingers reports whether the hold's job has ended, so that only its guests keep it.
func (h *Hold) Lingers() bool { return h.IsReserved() && !h.IsReservation() }

// IsReservation reports whether the hold is a reservation, or is about to become one.
func (h *Hold) IsReservation() bool { return h.Details().Ticket.Reserves() && !h.Detail.Guests }

// Divides reports whether the request is for a part of another hold.
func (a *Acquire) Divides() bool { return a.Parent() != 0 && (a.Terms.Take > 0 || len(a.Amounts) > 0) }

// SlotsIn returns the hold's slots in one lock. h may be nil.
func (h *Hold) SlotsIn(name string) []uint32 {
	if h == nil || !slices.Contains(h.Locks, name) {
		return nil
	}
	return h.SlotsOf(slices.Index(h.Locks, name))
}

// Seal is a hash of the secret in a reservation's ticket. The table never sees the secret itself.
type Seal [16]byte

// Ticket is the table's form of a reservation's ticket: it has the seal instead of the secret.
type Ticket struct {
	Fence Fence
	Seal  Seal
}

// Reserve says that the ticket has reached its user. From now on, the reservation lasts without its
// request, process and lease. The result has its Fence, Locks and Slots, or is NotHeld with a Reason.
// Reserve may be repeated.
type Reserve struct{ Ticket Ticket }

// Unreserve ends a reservation, which must have all of Locks. Result.Ending is set if it lasts until
// its guests have ended. The result is NotHeld, with a Reason, if the ticket is stale.
type Unreserve struct {
	Ticket Ticket
	Locks  []string
	By     string
}

func (Reserve) kind() byte { return kindReserve }

func (Unreserve) kind() byte { return kindUnreserve }

// ReasonStale is the Reason for a Ticket that fits no reservation.
const ReasonStale = "its reservation has ended, or it is not a ticket of this cluster"

var errNoTicket = errors.New("no ticket is given")

func (p Ticket) validate() error {
	if p.Fence == 0 || p.Seal == (Seal{}) {
		return errNoTicket
	}
	return nil
}

func (c Unreserve) validate() error {
	return cmp.Or(c.Ticket.validate(), checkNames(c.Locks), wire.CheckText("user name", c.By, MaxOwner))
}

// Reserves reports whether a request or a hold with this Ticket gives out a ticket: see [Hold.IsReservation].
func (p Ticket) Reserves() bool { return p.Fence == 0 && p.Seal != Seal{} }

// Under returns the fence of a guest's parent, or 0.
func (h *Hold) Under() Fence {
	if h.Detail == nil {
		return 0
	}
	return h.Detail.Ticket.Fence
}

// IsReserved reports whether the hold is a reservation: see [Reserve].
func (h *Hold) IsReserved() bool { return h.Detail != nil && h.Detail.Reserved }

func appendTicket(b []byte, p Ticket) []byte {
	return wire.AppendID(wire.AppendUvarints(b, p.Fence), p.Seal)
}

func readTicket(r *wire.Reader) Ticket { return Ticket{Fence: Fence(r.Uvarint()), Seal: r.ID()} }

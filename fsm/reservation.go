package fsm

import (
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

func reservedText(h *schema.Hold) string {
	return fmt.Sprintf("%s is reserved, and only its ticket or a break ends that", wire.Brief(h.Locks[0]))
}

// reservation returns the reservation of a pass, or nil and the result for the command.
func (m *Machine) reservation(p schema.Pass, locks []string) (*claim, schema.Result) {
	c := m.ticketHolder(p)
	if c == nil {
		return nil, schema.Result{Code: schema.NotHeld, Reason: schema.ReasonStale}
	}
	for _, name := range locks {
		if !slices.Contains(c.hold.Locks, name) {
			return nil, schema.Result{Code: schema.NotHeld, Reason: fmt.Sprintf("it is for %s, not for %s", wire.Brief(c.hold.Locks[0]), wire.Brief(name))}
		}
	}
	return c, schema.Result{}
}

// reserve carries out a Reserve. The reservation must have all the locks.
func (m *Machine) reserve(p schema.Pass, locks []string) schema.Result {
	c, stale := m.reservation(p, locks)
	switch {
	case c == nil:
		return stale
	case c.hold.Ending != nil && c.hold.Detail.Guests:
		return schema.Result{Code: schema.NotHeld, Reason: "its job has ended, or is ending"}
	case c.hold.Ending != nil:
		return schema.Result{Code: schema.NotHeld, Reason: schema.ReasonStale}
	case uint64(p.Fence) <= m.floor:
		return schema.Result{Code: schema.NotHeld, Reason: "the cluster was restored, and cannot tell whether the reservation had ended: unreserve with this ticket, and reserve again"}
	}
	if !c.hold.Detail.Guests {
		m.dropHolder(c, schema.ExitUnknown)
	}
	return schema.Result{Fence: p.Fence, Locks: c.hold.Locks, Slots: c.hold.Detail.Numbers, Takes: c.hold.Detail.Takes}
}

// dropHolder makes a parent independent of its request, process and lease.
func (m *Machine) dropHolder(c *claim, exit schema.Exit) {
	h := *c.hold
	if h.IsReserved() {
		return
	}
	m.supersede(c, schema.Ask{})
	detachHold(&h)
	d := h.Details()
	d.Reserved, d.Awaited, d.Exit, h.Detail = true, false, exit, &d
	if h.IsReservation() { // the record of a run names its host
		h.Process = schema.Process{}
	}
	m.replaceHold(c, &h)
	m.events = append(m.events, m.holdEvent(schema.EventRenewed, &h))
}

func (m *Machine) unreserve(u schema.Unreserve) schema.Result {
	c, stale := m.reservation(u.Pass, u.Locks)
	if c == nil {
		return stale
	}
	if c.hold.Detail.Guests {
		return refused("the ticket belongs to a job, not to a reservation: end that job, or use lockctl break --fence")
	}
	m.endHold(c, schema.CauseUnreserved, u.By)
	m.grantWaiters()
	r := schema.Result{Locks: c.hold.Locks}
	if h := m.Hold(u.Pass.Fence); h != nil {
		r.Ending = h.Ending
	}
	return r
}

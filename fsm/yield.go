package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/internal/rules/request"
)

// formatYield is the first format with [Yield] and [Vacate].
const formatYield = 8

// Yield says when the hold of a request gives way: see the package comment. It needs a Notice, and format 8.
type Yield struct {
	// If PreemptAfter is not 0, the hold gives way to a waiter with a higher Priority, once it has lasted
	// this long. It gives way to a Vacate at any time.
	PreemptAfter Millis `json:",omitempty"`
	// A Movable hold gives way to a Vacate. The field is dropped below format 8.
	Movable bool `json:",omitempty"`
	// Seniority queues the request as if it had come that much earlier. So a job that has given way
	// keeps its first place.
	Seniority Millis `json:",omitempty"`
}

// Vacate asks the holds of a drained host to give way, if their [Yield] allows it. Host is the Name of
// the [Pause]. The result is NotHeld if there is no such pause. Vacate needs format 8.
type Vacate struct {
	Host string
	By   string
	// KeepUnsaved lets a Movable hold go on if its job cannot be saved: see [Stay]. It needs format 10.
	// From format 15 on, a hold without PreemptAfter may stay in any case.
	KeepUnsaved bool `json:",omitempty"`
}

func (c Vacate) kind() byte {
	if c.KeepUnsaved {
		return kindVacateKeeping
	}
	return kindVacate
}

func (c Vacate) validate() error {
	return cmp.Or(Unpause{ScopeHost, c.Host}.validate(), checkText("user name", c.By, MaxOwner))
}

// GivesWay reports whether a hold that ends with this cause makes room at its own pace.
func (c Cause) GivesWay() bool { return c == CausePreempted || c == CauseDrained }

// GivingWay reports whether the holder has been asked to give way. No time ends such a hold.
func (h *Hold) GivingWay() bool { return h.Ending != nil && h.Ending.Cause.GivesWay() }

// preemptible reports whether the hold is ripe, and has a holder that can be told to give way.
func (h *Hold) preemptible() bool { return h.Detail != nil && h.Detail.Ripe && h.hearsNotice() }

func (h *Hold) hearsNotice() bool { return h.Notice != 0 && !h.reserved() && !h.Stranded() }

// leaving reports whether a waiter can count on the hold's room without asking for it.
func (h *Hold) leaving() bool { return h.Ending != nil || h.Contact == ContactForfeit }

// setYield copies the terms of a request. The least time to work begins anew.
func (d *Detail) setYield(a *Acquire) {
	d.PreemptAfter, d.Movable, d.Priority, d.Ripe = a.PreemptAfter, a.Movable, 0, false
	if a.PreemptAfter != 0 {
		d.Priority = a.Priority
	}
}

// ripen notes that a hold has had its least time to work.
func (m *Machine) ripen(c *claim) {
	h, d := *c.hold, c.hold.Details()
	d.Ripe, h.Detail = true, &d
	m.replaceHold(c, &h)
}

func (m *Machine) vacate(c Vacate) Result {
	i, found := m.pauses.find(ScopeHost, c.Host)
	if !found {
		return Result{Code: NotHeld}
	}
	for _, cl := range m.claimsFrom(m.originsUnder(m.pauses[i : i+1])) {
		h := cl.hold
		if h == nil || !h.hearsNotice() {
			continue
		}
		agreesToLeave := h.Details().Movable || h.Details().PreemptAfter != 0
		if agreesToLeave {
			m.vacateHold(cl, c)
		}
	}
	return Result{}
}

// level maps a priority to a number above 0, for a bag.
func level(priority int32) uint32 { return uint32(priority + MaxPriority + 1) }

// countPreemptible adds a hold to the indexes of preemptible holds if n is 1, and removes it if n is -1.
func (m *Machine) countPreemptible(c *claim, n int) {
	if !c.hold.preemptible() {
		return
	}
	m.preemptible += n
	for _, s := range c.seats() {
		s.lock.ownCrowd().ripe.count(level(c.hold.Detail.Priority), n)
	}
}

func (m *Machine) checkYield() error {
	total, levels := 0, make(map[*lock]bag[uint32])
	for _, c := range m.holds.claims {
		h, d := c.hold, c.hold.Details()
		markedForPreemption := d.Ripe || d.Priority != 0
		agreesToLeave := d.Movable || d.PreemptAfter != 0
		leavesUnripe := h.GivingWay() && !d.Ripe
		switch {
		case d.PreemptAfter > request.MaxSpan || d.PreemptAfter == 0 && markedForPreemption:
			return fmt.Errorf("I31: the terms on which fence %d gives way are invalid", h.Fence)
		case d.Ripe && m.now-h.Granted < d.PreemptAfter:
			return fmt.Errorf("I31: fence %d is ripe before its time", h.Fence)
		case leavesUnripe && (h.Ending.Cause == CausePreempted || !agreesToLeave):
			return fmt.Errorf("I31: fence %d gives way against its terms", h.Fence)
		case (d.MayStay || d.WarningKind != "") && m.format < formatStay:
			return fmt.Errorf("I31: fence %d may stay, or has a kind of warning, in format %d", h.Fence, m.format)
		case !h.preemptible():
			continue
		}
		total++
		for _, s := range c.seats() {
			b := levels[s.lock]
			b.count(level(d.Priority), 1)
			levels[s.lock] = b
		}
	}
	if total != m.preemptible || len(m.pressed) > 0 {
		return fmt.Errorf("I8: %d holds are preemptible, but %d are counted, or locks are left to examine", total, m.preemptible)
	}
	for _, c := range slices.Concat(m.holds.claims, m.waits.claims) {
		for i := range c.seats() {
			l := c.seats()[i].lock
			if l.first() != c {
				continue
			}
			if !l.ripe.equal(levels[l]) || !l.queue.urgent.describes(&l.queue) {
				return fmt.Errorf("I8: the preemptible holds or the urgent waiters of %s are miscounted", brief(l.name))
			}
			if next, _ := m.nextDisplacement([]*lock{l}); next != nil {
				return fmt.Errorf("I31: holders could give way to ticket %d", next.wait.Ticket)
			}
		}
	}
	if m.format < formatYield && slices.ContainsFunc(m.waits.claims, func(c *claim) bool { return c.wait.Displaces || c.wait.Request.Yield != Yield{} }) {
		return fmt.Errorf("I31: a waiter gives way or displaces in format %d", m.format)
	}
	return nil
}

package fsm

import (
	"math"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// fencesPerSecond is an upper bound for the number of grants that a cluster makes in a second.
const fencesPerSecond = 1 << 20

// Recover turns the table into the first table of a new cluster, which replaces a lost cluster.
// The table may be old: the lost cluster may have granted more locks since. Recover is not a
// command, since the new cluster has no log yet. unix is the present Unix time, in seconds.
//
// The holds, the runs, the pauses and the revoked tokens stay. Recover treats all nodes as gone, so
// their waiters and orders end; an order with ReleaseLock releases its hold.
//
// New fences, tickets and incarnations are above unix × 2^20, and new order ids are above unix. So
// they are above every number that the lost cluster gave out, even if that cluster also began with
// a Recover. This assumes that, on average, the lost cluster gave out fewer than 2^20 numbers of
// each kind (fences, tickets, incarnations) per second, and opened less than one order per second.
//
// The table then settles: it grants nothing for the duration settle. Holds that the lost cluster
// granted last may be missing from an old table. The delay gives their holders time to learn that
// they have lost their locks, and to stop.
func (m *Machine) Recover(unix uint32, settle schema.Millis) {
	m.format = max(m.format, schema.FormatPauses)
	for _, c := range m.waiters(func(*claim) bool { return true }) {
		m.endWait(c, schema.EventWithdrawn, schema.CauseNodeGone)
	}
	for _, n := range m.Nodes() {
		m.nodeGone(schema.NodeGone{Node: n.Incarnation})
	}
	m.grantWaiters() // grants nothing here, but empties m.dirty
	m.events = nil
	m.forgetPressed()
	m.floor = m.liftCounters(uint64(unix) * fencesPerSecond)
	m.orders.Last = max(m.orders.Last, schema.OrderID(unix))
	m.settled, _ = schema.Expiry(m.now, settle)
}

// liftCounters makes new fences, tickets and incarnations larger than a number, which it returns. That
// number is at least least.
func (m *Machine) liftCounters(least uint64) uint64 {
	floor := max(least, uint64(m.fence), uint64(m.ticket), uint64(m.incarnation))
	m.fence, m.ticket, m.incarnation = schema.Fence(floor), schema.Ticket(floor), schema.Incarnation(floor)
	return floor
}

// MaySettle reports whether a [schema.Settle] can have an effect. The table must never have settled, and must be
// new: younger than five minutes, or without a grant so far.
func (m *View) MaySettle() bool {
	neverSettled := m.floor == 0 && m.fence < schema.LiftedFence
	isNew := m.now <= schema.NewFor || m.fence == 0
	return m.format >= schema.FormatSettle && neverSettled && isNew
}

func (m *Machine) settle(c schema.Settle) schema.Result {
	if !m.MaySettle() || c.Fence != 0 && c.Fence <= m.fence {
		return schema.Result{}
	}
	floor := m.liftCounters(max(uint64(min(m.unix/1000, math.MaxUint32))*fencesPerSecond, uint64(schema.LiftedFence)))
	hasTicket := func(c *claim) bool { return c.hold.Details().Pass.Reserves() }
	if !slices.ContainsFunc(m.holds.claims, hasTicket) { // tickets below the floor admit no guests
		m.floor = floor
	}
	m.settled, _ = schema.Expiry(m.now, schema.SettleTime)
	return schema.Result{}
}

// Settled returns the time from which a recovered table grants locks again. It is 0 if the table
// grants them now.
func (m *View) Settled() schema.Millis { return m.settled }

// expireSettling lets a recovered table grant locks again, if its time has come.
func (m *Machine) expireSettling() {
	if m.settled != 0 && m.settled <= m.now {
		m.settled = 0
		m.markQueuesDirty()
	}
}

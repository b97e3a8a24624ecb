package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// formatStandbys is the first format in which a standby keeps no idle slots.
const formatStandbys = 9

// StandsBy reports whether the request is a standby in the pool: it needs a whole lock whose holder has at least as many
// slots of the pool as it takes. No idle slots are kept for a standby. There are none below format 9.
func (m *View) StandsBy(a *schema.Acquire, pool string) bool {
	return m.mayStandBy(a) && slices.ContainsFunc(a.Locks, func(name string) bool { return m.handsOver(m.locks.get(name), a, pool) })
}

// isStandby is StandsBy for a waiter's seat. It looks up no name, because it runs for each waiter that is passed.
func (m *View) isStandby(s *seat) bool {
	a := &s.claim.wait.Request
	return m.mayStandBy(a) && slices.ContainsFunc(s.claim.seats(), func(other seat) bool { return m.handsOver(other.lock, a, s.lock.name) })
}

func (m *View) mayStandBy(a *schema.Acquire) bool {
	return m.format >= formatStandbys && len(a.Amounts) > 1 && a.Choice == schema.All && a.Parent() == 0
}

// handsOver reports whether the request needs l whole, and the end of its holder frees both l and as many slots of the
// pool as the request takes. Stopped slots do not count. l may be nil.
func (m *View) handsOver(l *lock, a *schema.Acquire, pool string) bool {
	if l == nil || l.holders.head == nil {
		return false
	}
	holder, take := l.holders.head, a.ShareOf(pool).Take
	whole := holder.share().Mode == schema.Exclusive && a.ShareOf(l.name).Mode == schema.Exclusive
	enough := take > 0 && holder.claim.shareOf(pool).Take >= take
	if whole && enough && len(m.stops) > 0 {
		enough = holder.claim.shareOf(pool).Take >= take+uint32(len(m.stoppedIn(holder.claim.hold, pool)))
	}
	return whole && enough && holder.claim.hold.Under() == 0
}

// idleDemand is the room that a waiter needs beside the present holders. A standby needs none. So others can pass
// it, and it can pass others when its holder fails over in a full pool.
func (m *Machine) idleDemand(s *seat) demand {
	d := m.demand(&s.claim.wait.Request, s.lock.name)
	if m.isStandby(s) {
		d.take = 0
	}
	return d
}

package fsm

import (
	"cmp"
	"maps"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// This file has the rule for a standby, and the queries about it. A standby is a waiter that is ready to take over from a
// running holder of the same job, which is called a service.

// formatStandbys is the first format in which a standby keeps no idle slots.
const formatStandbys = 9

// StandsBy reports whether the request is a standby in the pool: it needs a whole lock whose holder has at least as many
// slots of the pool as it takes. No idle slots are kept for a standby. There are none below format 9.
//
// That holder's end frees the lock and the slots together. This also lets the standby pass others of its kind in a full
// pool when its holder fails over. It keeps its place, and counts in full again once it has no such holder, so it
// cannot starve.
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

// CouldTakeOver reports whether a waiter could get a lock, if the holders of that lock and of its own job ended now.
// It disregards the waiters ahead of it.
func (m *View) CouldTakeOver(w *schema.Wait, lock string) bool {
	a := &w.Request
	host := m.records.Find(a.Process.Origin())
	if m.PassedOver(w) || host != nil && host.State == schema.HostSilent {
		return false
	}
	available := slices.DeleteFunc(slices.Clone(m.OpenLocks(a)), func(name string) bool {
		return m.paused(name) || name != lock && !m.hasRoomAfterOwnJob(a, name)
	})
	return slices.Contains(available, lock) && len(available) >= requestNames(a)
}

// hasRoomAfterOwnJob reports whether a lock admits a waiter now, or its job holds as much of the lock as it needs.
func (m *View) hasRoomAfterOwnJob(a *schema.Acquire, name string) bool {
	l, own, needed := m.locks.get(name), schema.ServiceOf(a, name), a.ShareOf(name)
	if l.admits(m.demand(a, name)) {
		return true
	}
	for holder := l.holders.head; holder != nil; holder = holder.next {
		held := holder.share()
		if own.IsJobOf(holder.claim.hold) && held.Mode == needed.Mode && held.Take >= needed.Take {
			return true
		}
	}
	return false
}

// ServiceLocks returns the locks that named jobs hold or stand by for. Those with standbys come first, and then those
// with the oldest holds. It calls view as [ReviewTroubles] does.
func ServiceLocks(view func(func(*View))) []string {
	type use struct {
		lock  string
		fence schema.Fence // 0 for a standby
	}
	var piece []use
	note := func(locks []string, fence schema.Fence) {
		for _, lock := range locks {
			piece = append(piece, use{lock, fence})
		}
	}
	first := make(map[string]use)
	merge := func() {
		for _, u := range piece {
			if old, known := first[u.lock]; !known || u.fence < old.fence {
				first[u.lock] = u
			}
		}
		piece = piece[:0]
	}
	// The waiters come first, so a standby that takes over meanwhile is in at least one of the lists.
	inPieces(view, (*View).waitRows, func(m *View, row int32) {
		if a := &m.waits.at(row).Request; a.Standby && a.Call.Name != "" {
			note(a.Locks, 0)
		}
	}, merge)
	inPieces(view, (*View).holdRows, func(m *View, row int32) {
		if h := m.holds.at(row); h.Call.Name != "" {
			note(h.Locks, h.Fence)
		}
	}, merge)
	uses := slices.AppendSeq(make([]use, 0, len(first)), maps.Values(first))
	slices.SortFunc(uses, func(a, b use) int {
		if a.fence != b.fence {
			return cmp.Compare(a.fence, b.fence)
		}
		return cmp.Compare(a.lock, b.lock)
	})
	locks := make([]string, len(uses))
	for i, u := range uses {
		locks[i] = u.lock
	}
	return locks
}

package fsm

import (
	"cmp"
	"maps"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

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
func ServiceLocks(view func(func(*Machine))) []string {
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
	inPieces(view, (*Machine).waitRows, func(m *Machine, row int32) {
		if a := &m.waits.at(row).Request; a.Standby && a.Call.Name != "" {
			note(a.Locks, 0)
		}
	}, merge)
	inPieces(view, (*Machine).holdRows, func(m *Machine, row int32) {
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

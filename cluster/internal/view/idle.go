package view

import (
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/transport"
)

// kept returns the listed waiters for which the lock's idle slots are kept. A free lock without a count is
// like one idle slot. It leaves out paused locks, which are kept for nobody.
func (l *Lock) kept() (list []api.Kept) {
	idle := l.slots - min(l.used+l.idleStopped, l.slots)
	if l.slots == 0 && l.holds == 0 {
		idle = 1
	}
	if l.table.Settled != 0 || l.table.Pauses.Covering([]string{l.name}, "") != nil {
		return nil
	}
	for i, w := range l.table.Waits {
		a := &w.Request
		if idle == 0 || l.places[i] != i+1 || w.Deferred { // a new request can pass a deferred one
			break
		}
		if l.table.Away[w.Ticket] || a.Wants().Pass.Fence != 0 || l.atCap(a) { // a part waits for slots that its parent has
			continue
		}
		if l.standbys[i] || l.isBarred(l.places[i]) {
			continue
		}
		k := api.Kept{Owner: transport.ToUTF8(a.Owner), Place: l.places[i], Slots: idle}
		share := a.ShareOf(l.name)
		switch {
		case share.Mode != fsm.Slots && l.holds > 0:
			k.Needs = l.slots
		case share.Take > idle && l.slots > 0:
			k.Needs = share.Take
		case len(a.Locks) == 1: // its own count is smaller than the pool's
			k.Count = share.Count
		default:
			k.Also = transport.ListToUTF8(slices.DeleteFunc(slices.Clone(a.Locks), func(name string) bool { return name == l.name }))
			if share.Mode == fsm.Slots {
				k.Slots = min(share.Take, idle)
			}
		}
		list, idle = append(list, k), idle-k.Slots
	}
	return list
}

func (l *Lock) atCap(a *fsm.Acquire) bool {
	return l.perUser != 0 && a.Wants().Pass.Fence == 0 && l.byUser[a.UserName()]+a.ShareOf(l.name).Take > l.perUser
}

// usersAtCap returns the users of the listed waiters that the cap holds back.
func (l *Lock) usersAtCap() (users []string) {
	for _, w := range l.table.Waits {
		if user := transport.ToUTF8(w.Request.UserName()); l.atCap(&w.Request) && !slices.Contains(users, user) {
			users = append(users, user)
		}
	}
	return users
}

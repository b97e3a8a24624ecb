package view

import (
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
)

// OfHost is like [OnHost], but reads the machine's indexes instead of the claims of other hosts.
func OfHost(m *fsm.Machine, now fsm.Millis, host string) api.Locks {
	t := fsm.Table{Now: max(now, m.Now()), Away: map[fsm.Ticket]bool{}, Hosts: m.Hosts(), Sites: m.Sites(), Clock: m.Clock(), Deadlocks: m.Deadlocks()}
	t.Holds, t.Waits = m.From(m.FindOrigins(func(o fsm.Origin) bool { return t.Sites.Means(host, o) }))
	t.Sort()
	v := &View{table: t, cycles: cyclesOf(t), pools: map[string]api.Pool{}, waiters: countWaiters(t.Holds, m)}
	var l api.Locks
	for i, h := range t.Holds {
		used, count := m.Slots(h.Locks[0])
		v.pools[h.Locks[0]] = api.Pool{Used: used, Count: count}
		l.Holds = append(l.Holds, v.Hold(i))
	}
	for i, w := range t.Waits {
		t.Away[w.Ticket] = m.PassedOver(w)
		v.places = append(v.places, placeOf(w, func(name string) int { return m.Place(w, name) }))
		l.Waiters = append(l.Waiters, v.Waiter(i))
	}
	return l
}

// OnHost describes the holds and waiters of one host and its containers. A suspended hold is on no host.
func OnHost(t fsm.Table, host string) (l api.Locks) {
	v := Of(t)
	for i, h := range t.Holds {
		if h.Suspended == nil && t.Sites.Means(host, h.Process.Origin()) {
			l.Holds = append(l.Holds, v.Hold(i))
		}
	}
	for i, w := range t.Waits {
		if t.Sites.Means(host, w.Request.Process.Origin()) {
			l.Waiters = append(l.Waiters, v.Waiter(i))
		}
	}
	return l
}

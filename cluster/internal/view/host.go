package view

import (
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
)

// AroundHost copies the part of the table that [OnHost] needs.
func AroundHost(m *fsm.Machine, now fsm.Millis, host string) fsm.Table {
	return m.Around(m.FindOrigins(func(o fsm.Origin) bool { return fsm.MeansHost(host, o.Host) }), max(now, m.Now()))
}

// OnHost describes the holds and waiters of one host. A suspended hold is on no host.
func OnHost(t fsm.Table, host string) (l api.Locks) {
	v := Of(t)
	for i, h := range t.Holds {
		if h.Suspended == nil && fsm.MeansHost(host, h.Process.Host) {
			l.Holds = append(l.Holds, v.Hold(i))
		}
	}
	for i, w := range t.Waits {
		if fsm.MeansHost(host, w.Request.Process.Host) {
			l.Waiters = append(l.Waiters, v.Waiter(i))
		}
	}
	return l
}

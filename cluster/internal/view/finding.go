package view

import (
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// Backdrop returns what [Finding] needs of the table. It has no holds and no waiters.
func Backdrop(m *fsm.View, now schema.Millis) schema.Table {
	return schema.Table{Now: max(now, m.Now()), Hosts: m.Hosts(), Sites: m.Sites(), Clock: m.Clock()}
}

// Finding describes one hold, without the number of its waiters and the use of its pool.
func Finding(t schema.Table, f schema.Finding) api.Hold {
	t.Holds = []*schema.Hold{f.Hold}
	d := (&View{table: t, waiters: []int{0}}).Hold(0)
	d.Standing, d.NeedsPerson = f.Standing.String(), f.NeedsPerson()
	return d
}

package console

// This file describes paused locks, stopped slots and drained hosts.

import (
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

type pauseRow struct {
	State, What, By, Reason string
	For                     span
	Holds, Waiters          int
	Resume                  *action
}

func (p *page) pause(v api.Pause) pauseRow {
	name := shortName(transport.FromUTF8(v.Name))
	r := pauseRow{State: "Paused", By: transport.FromUTF8(v.By), Reason: transport.FromUTF8(v.Reason), For: span(v.Ago), Holds: v.Holds, Waiters: v.Waiters}
	switch {
	case v.Scope == api.ScopeHost:
		r.State, r.What = "Drained", "host "+name
	case v.Scope == api.ScopeLock:
		r.What = "lock " + name
	case v.Scope == api.ScopeSlot:
		r.State, r.What = "Stopped", "slot "+v.Slots+" of "+name
	case name == "":
		r.What = "all locks"
	default:
		r.What = "locks that begin with " + name
	}
	r.Resume = p.resumeButton(api.PauseRequest{Scope: v.Scope, Name: v.Name, Slots: v.Slots}, r.What)
	return r
}

// stops describes some pauses of the page's table, given by their indexes. The rows count no holds and waiters.
func (p *page) stops(indexes []int) some[pauseRow] {
	t := schema.Table{Now: p.table.Now, Clock: p.table.Clock}
	for _, i := range indexes {
		t.Pauses = append(t.Pauses, p.table.Pauses[i])
	}
	return paged(p, "pauses", view.Pauses(t).Pauses, 2*maxNames, p.pause)
}

// pausesOf returns the indexes of the pauses that hold back a lock, or one of its slots.
func (p *page) pausesOf(lock string) []int {
	found := p.table.Pauses.Covering([]string{lock}, "")
	for i, v := range p.table.Pauses {
		if v.Scope == schema.ScopeSlot && v.Name == lock {
			found = append(found, i)
		}
	}
	return found
}

// drainsOf returns the indexes of the drains that cover a host. A container is also drained with the host around it.
func (p *page) drainsOf(host string, origins []schema.Origin) []int {
	found := p.table.Pauses.Covering(nil, host)
	for _, o := range origins {
		found = append(found, p.table.Sites.Covering(p.table.Pauses, nil, o)...)
	}
	slices.Sort(found)
	return slices.Compact(found)
}

package question

import (
	"maps"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/transport"
)

// Each function of topics runs while the table stands still, and returns the rest of the work.
var topics = map[Topic]func(*Reading) func() Answer{
	Locks: (*Reading).locks, Waiters: (*Reading).waiters, Drained: (*Reading).drained,
	Pauses: (*Reading).pauses, Stops: (*Reading).stops, Effect: (*Reading).effect,
	Pools: (*Reading).pools, PoolUsers: (*Reading).poolUsers, Queues: (*Reading).queues,
	Hosts: (*Reading).hosts, TaskHolds: (*Reading).taskHolds, Unsorted: (*Reading).unsorted,
}

// list describes the claims of a part.
func (r *Reading) list(p part) func() Answer {
	search := plan(r, p.scan, func() func() Answer {
		c := r.find(p)
		switch {
		case r.q.remote && c.len() > min(max(few, r.total/4), maxList): // a snapshot needs a quarter of the bytes for a claim
			return func() Answer { return Answer{AskForTable: true} }
		case !p.scan && c.len() <= few && r.q.Visibility == nil: // the machine's counts include hidden claims
			l := view.OfClaims(r.m, r.now, c.holds, c.waits)
			return func() Answer { return r.listed(l, r.sorted(c).Waits) }
		}
		c = r.neighbours(c, p.scan)
		return func() Answer { return r.describe(r.sorted(c), p) }
	})
	return func() Answer { return search()() }
}

func (r *Reading) describe(t schema.Table, p part) Answer {
	var l api.Locks
	var waits []*schema.Wait
	v := view.Of(t)
	for i, h := range t.Holds {
		if p.has(claim{hold: h}) {
			l.Holds = append(l.Holds, v.Hold(i))
		}
	}
	for i, w := range t.Waits {
		if p.has(claim{wait: &w.Request}) {
			l.Waiters, waits = append(l.Waiters, v.Waiter(i)), append(waits, w)
		}
	}
	return r.listed(l, waits)
}

// listed makes the answer of list. waits has the order of l.Waiters.
func (r *Reading) listed(l api.Locks, waits []*schema.Wait) Answer {
	a := Answer{Locks: l}
	for i := 0; i < len(waits) && r.q.Topic == Waiters; i++ {
		a.Claims = append(a.Claims, access.DescribeWait(&waits[i].Request, nil))
	}
	return a
}

// narrowed restricts a part to the question's host and owner, or else to the given user.
func (r *Reading) narrowed(p part, user string) part {
	q, has := r.q, p.has
	onHost := func(o schema.Origin) bool { return r.table.Sites.Means(q.Host, o) }
	if p.scan && q.Host != "" {
		p.scan, p.origins = false, onHost
	}
	p.has = func(c claim) bool {
		return has(c) && (q.User == "" || c.belongsTo(q.User, user)) &&
			(q.Host == "" || onHost(c.origin()) && (c.hold == nil || c.hold.Suspended == nil))
	}
	return p
}

func (r *Reading) locks() func() Answer {
	q := r.q
	p := part{scan: q.Lock == "", locks: []string{q.Lock}, has: func(c claim) bool { return view.Selects(c.locks(), q.Lock, q.Prefix) }}
	if raw := transport.FromUTF8(q.Lock); raw != q.Lock {
		p.locks = append(p.locks, raw)
	}
	list, pauses := r.list(r.narrowed(p, account.AsWord(q.User))), r.under(view.PausesOf(r.table.Pauses, q.Lock))
	return func() Answer {
		a := list()
		if !a.AskForTable {
			a.Locks.Paused = view.AnyPauses(pauses())
		}
		return a
	}
}

func (r *Reading) waiters() func() Answer {
	q := r.q
	named := func(lock string) bool {
		return slices.Contains(q.Names, lock) || q.Prefix != "" && strings.HasPrefix(lock, q.Prefix)
	}
	has := func(c claim) bool { return c.wait != nil && slices.ContainsFunc(c.wait.Locks, named) }
	return r.list(r.narrowed(part{has: has, locks: q.Names, scan: q.Prefix != ""}, q.User))
}

func (r *Reading) drained() func() Answer {
	p := r.partUnder(schema.Pauses{r.q.Pause})
	covers := p.has
	p.has = func(c claim) bool { return c.hold != nil && covers(c) }
	return r.list(p)
}

// partUnder selects the claims that view.Pauses counts for some pauses.
func (r *Reading) partUnder(pauses schema.Pauses) (p part) {
	sites := r.table.Sites
	for _, v := range pauses {
		switch v.Scope {
		case schema.ScopePrefix:
			p.scan = true
		case schema.ScopeHost:
			p.origins = func(o schema.Origin) bool { return sites.Covering(pauses, nil, o) != nil }
		default:
			p.locks = append(p.locks, v.Name)
		}
	}
	p.locks = slices.Compact(p.locks) // each stopped slot is a pause
	p.has = func(c claim) bool {
		return sites.Covering(pauses, c.locks(), c.origin()) != nil ||
			slices.ContainsFunc(c.locks(), func(name string) bool { return len(pauses.OfSlots(name)) > 0 })
	}
	return p
}

// under returns a table with only these pauses, and the claims under them.
func (r *Reading) under(pauses schema.Pauses) func() schema.Table {
	table := r.sums(r.partUnder(pauses))
	return func() schema.Table {
		t := table()
		t.Pauses = pauses
		return t
	}
}

func (r *Reading) pauses() func() Answer {
	table := r.under(r.table.Pauses)
	stalled := r.m.Stalled()
	return func() Answer {
		all := view.Pauses(table())
		for i, n := range stalled {
			all.Pauses[i].Stalled = n
		}
		return Answer{Pauses: all}
	}
}

func (r *Reading) stops() func() Answer {
	return func() Answer { return Answer{Stops: r.table.Pauses} }
}

func (r *Reading) effect() func() Answer {
	table := r.under(schema.Pauses{r.q.Pause})
	return func() Answer {
		if r.q.Pause.Scope == schema.ScopeSlot {
			return Answer{Pauses: api.Pauses{Pauses: []api.Pause{view.SlotStop(table(), r.q.Pause, r.q.Slots)}}}
		}
		return Answer{Pauses: view.Pauses(table())}
	}
}

// inPools selects the waiters, and the holds that count for a pool.
func (r *Reading) inPools(c claim) bool {
	return c.hold == nil || slices.ContainsFunc(c.hold.Locks, func(name string) bool {
		return c.hold.ShareOf(name).Mode == schema.Slots || r.table.Pools.Count(name) != 0
	})
}

func (r *Reading) pools() func() Answer {
	lock := r.q.Lock
	table := r.sums(part{has: r.inPools, locks: []string{lock}, scan: lock == ""})
	return func() Answer {
		isOther := func(p api.Pool) bool { return lock != "" && p.Lock != transport.ToUTF8(lock) }
		return Answer{Pools: slices.DeleteFunc(view.Pools(table()), isOther)}
	}
}

func (r *Reading) poolUsers() func() Answer {
	c := r.find(part{has: everyClaim, locks: []string{r.q.Lock}})
	return func() Answer { return Answer{PoolUsers: view.PoolUsers(r.sorted(c), r.q.Lock)} }
}

func (r *Reading) queues() func() Answer {
	begins := func(name string) bool { return strings.HasPrefix(name, r.q.Prefix) }
	table := r.sums(part{scan: true, has: func(c claim) bool { return slices.ContainsFunc(c.locks(), begins) && r.inPools(c) }})
	return func() Answer {
		queues := history.PresentIn(table())
		maps.DeleteFunc(queues, func(name string, _ history.Present) bool { return !begins(name) })
		return Answer{Queues: queues}
	}
}

func (r *Reading) hosts() func() Answer {
	if r.q.Visibility != nil { // the machine's tallies include hidden claims
		table := r.sums(part{has: everyClaim, scan: true})
		return func() Answer {
			t := table()
			return Answer{Hosts: hosts.List(t, t.Origins())}
		}
	}
	isSilent := func(o schema.Origin) bool {
		record := r.table.Hosts.Find(o)
		return record != nil && record.State == schema.HostSilent
	}
	tallies, table := r.m.Origins(), r.sums(part{has: everyClaim, origins: isSilent})
	return func() Answer { return Answer{Hosts: hosts.List(table(), tallies)} }
}

func (r *Reading) unsorted() func() Answer {
	table := r.sums(part{has: everyClaim, scan: true})
	return func() Answer { return Answer{Table: table(), Outline: r.outline} }
}

func (r *Reading) taskHolds() func() Answer {
	q := r.q.Task
	table := r.sums(part{has: func(c claim) bool { return c.hold != nil && q.Selects(c.hold) }, locks: []string{q.Lock}, scan: q.Lock == ""})
	return func() (a Answer) {
		t := table()
		t.Sort()
		for _, h := range t.Holds {
			a.TaskHolds = append(a.TaskHolds, q.Describe(h))
		}
		return a
	}
}

package question

import (
	"slices"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

const (
	// few is the number of claims that may be described while the table waits.
	few = 1000

	// maxList is the number of described claims that surely fit into one frame between nodes.
	maxList = 100_000
)

// Reading has all that an answer needs of the table at one moment.
type Reading struct {
	q       Question
	m       *fsm.View // nil after Read has returned
	now     schema.Millis
	outline *fsm.Outline
	table   schema.Table // without claims, and with only what q.Visibility allows
	all     *fsm.Claims  // nil unless a part takes a scan
	total   int          // of the table's claims
	taken   int          // the claims that came from indexes
	answer  func() Answer
}

// Read does the work for which the table must stand still. It may take a snapshot. now is the table's present time.
func Read(m *fsm.View, now schema.Millis, q Question) *Reading {
	counts := m.Counts()
	r := &Reading{q: q, m: m, now: max(now, m.Now()), outline: m.Outline(), total: counts.Holds + counts.Waits}
	r.table = q.Visibility.Visible(r.outline.Table(r.now, nil, nil))
	r.answer = topics[q.Topic](r)
	r.m = nil
	return r
}

// IsBulk reports whether [Reading.Answer] has to go through many claims.
func (r *Reading) IsBulk() bool { return r.all != nil || r.taken > few }

// Answer does the rest of the work, while the table goes on. Call it once.
func (r *Reading) Answer() Answer { return r.answer() }

// claim is a hold or the request of a waiter.
type claim struct {
	hold *schema.Hold
	wait *schema.Acquire
}

func (c claim) locks() []string {
	if c.hold != nil {
		return c.hold.Locks
	}
	return c.wait.Locks
}

func (c claim) origin() schema.Origin {
	if c.hold != nil {
		return c.hold.Process.Origin()
	}
	return c.wait.Process.Origin()
}

// belongsTo reports whether the claim has this owner or this user.
func (c claim) belongsTo(owner, user string) bool {
	if c.hold != nil {
		return c.hold.Owner == owner || c.hold.UserName() == user
	}
	return c.wait.Owner == owner || c.wait.UserName() == user
}

// part selects the claims for which has is true. Unless scan is set, each of them must have one of the locks,
// or come from one of the origins.
type part struct {
	has     func(claim) bool
	locks   []string
	origins func(schema.Origin) bool
	scan    bool
}

func everyClaim(claim) bool { return true }

// claims are in no order.
type claims struct {
	holds []*schema.Hold
	waits []*schema.Wait
}

func (c claims) len() int { return len(c.holds) + len(c.waits) }

// find returns the visible claims of a part. It needs the machine, unless the part takes a scan.
func (r *Reading) find(p part) (c claims) {
	if p.scan {
		c = claims{r.all.UnsortedHolds(), r.all.UnsortedWaits()}
	} else {
		c = r.lookUp(p)
	}
	lacks := func(c claim) bool { return !p.has(c) || !r.q.Visibility.Sees(c.locks()) }
	c.holds = slices.DeleteFunc(c.holds, func(h *schema.Hold) bool { return lacks(claim{hold: h}) })
	c.waits = slices.DeleteFunc(c.waits, func(w *schema.Wait) bool { return lacks(claim{wait: &w.Request}) })
	return c
}

func (r *Reading) lookUp(p part) (c claims) {
	if p.origins != nil {
		c.holds, c.waits = r.m.From(r.m.FindOrigins(p.origins))
		c.holds = append(c.holds, r.m.HoldsWithoutOrigin()...)
	}
	for _, name := range p.locks {
		c.holds = append(c.holds, r.m.Holders(name)...)
		c.waits = slices.AppendSeq(c.waits, r.m.Queue(name))
	}
	r.taken += c.len()
	if len(p.locks) == 0 || len(p.locks) == 1 && p.origins == nil {
		return c
	}
	return claims{distinct(c.holds), distinct(c.waits)}
}

func distinct[T comparable](list []T) []T {
	seen := make(map[T]bool, len(list))
	return slices.DeleteFunc(list, func(v T) bool {
		again := seen[v]
		seen[v] = true
		return again
	})
}

// plan calls search now if it uses the indexes. For a scan, it takes a snapshot and defers search.
func plan[T any](r *Reading, scan bool, search func() T) func() T {
	if !scan {
		found := search()
		return func() T { return found }
	}
	if r.all == nil {
		r.all = r.m.SnapshotOfClaims()
	}
	return search
}

// sums returns a table with the claims of a part, for a view that needs neither their order nor Table.Away.
func (r *Reading) sums(p part) func() schema.Table {
	return plan(r, p.scan, func() schema.Table {
		t, c := r.table, r.find(p)
		t.Holds, t.Waits = c.holds, c.waits
		return t
	})
}

// sorted returns a complete table with the given claims.
func (r *Reading) sorted(c claims) schema.Table {
	t := r.outline.Table(r.now, c.holds, c.waits)
	t.Pauses, t.Pools, t.Deadlocks = r.table.Pauses, r.table.Pools, r.table.Deadlocks
	return t
}

// neighbours returns all claims on the locks of c. They determine the places, and the numbers of waiters and slots.
func (r *Reading) neighbours(c claims, scan bool) claims {
	if c.len() == 0 || c.len() == r.total {
		return c
	}
	p, names := part{scan: scan}, make(map[string]bool)
	add := func(locks []string) {
		for _, name := range locks {
			if !names[name] {
				names[name], p.locks = true, append(p.locks, name)
			}
		}
	}
	for _, h := range c.holds {
		add(h.Locks)
	}
	for _, w := range c.waits {
		add(w.Request.Locks)
	}
	p.has = func(c claim) bool {
		return slices.ContainsFunc(c.locks(), func(name string) bool { return names[name] })
	}
	return r.find(p)
}

package fsm

import "slices"

// Table lists all holds and waiters at one moment. Its values must not be changed.
type Table struct {
	Now   Millis
	Holds []*Hold         // sorted by the name of their first lock, and then by fence
	Waits []*Wait         // in the order of the queues: by ticket, unless some have a priority
	Away  map[Ticket]bool // waiters that are passed over, since their nodes are disconnected or their hosts drained

	Format  uint64 // the format that the cluster uses
	Pauses  Pauses
	Hosts   Hosts
	Sites   Sites
	Pools   Pools
	Settled Millis // see [Machine.Settled]

	Clock     Clock
	Deadlocks []*Cycle // see [Machine.Deadlocks]
}

// Age returns how long ago one of the table's times was, with elections and outages.
func (t Table) Age(then Millis) Millis { return t.Clock.Between(then, t.Now) }

// Sort puts Holds and Waits into their order.
func (t Table) Sort() {
	slices.SortFunc(t.Holds, holdsByName)
	slices.SortFunc(t.Waits, waitsByRank)
}

// Table returns the snapshot's holds and waiters. It sets Table.Now to now, which may be later than
// the time of the snapshot. Callers count ages and remaining times from Table.Now.
func (s *Snapshot) Table(now Millis) Table { return s.tableOf(now, s.holds.values(), s.waits.values()) }

// Outline has all that a [Table] needs, except the claims. Like a [Snapshot], it is immutable.
type Outline struct{ part Snapshot }

// Outline returns the outline of the table as it is now. Its cost does not grow with the claims.
func (m *Machine) Outline() *Outline {
	s := Snapshot{format: m.format, pauses: m.pauses, records: m.records, sites: m.sites, pools: m.pools, settled: m.settled, clock: m.clock, deadlocks: m.Deadlocks()}
	for _, o := range m.sessions {
		if o.node.Away {
			s.sessions = append(s.sessions, sessionCopy{node: o.node})
		}
	}
	return &Outline{s}
}

// Table is like [Snapshot.Table], with some claims of the same moment. It sorts the two lists in place.
func (o *Outline) Table(now Millis, holds []*Hold, waits []*Wait) Table {
	return o.part.tableOf(now, holds, waits)
}

func (s *Snapshot) tableOf(now Millis, holds []*Hold, waits []*Wait) Table {
	t := Table{Now: now, Holds: holds, Waits: waits, Away: make(map[Ticket]bool), Format: s.format, Pauses: s.pauses, Hosts: s.records, Sites: s.sites, Pools: s.pools, Settled: s.settled}
	t.Clock, t.Deadlocks = s.clock, s.deadlocks
	t.Sort()
	for _, w := range t.Waits {
		if s.Away(w.Ask.Node) || s.sites.drains(s.pauses, w.Request.Process.Origin()) && !w.Request.Wants().Pass.inner() {
			t.Away[w.Ticket] = true
		}
	}
	return t
}

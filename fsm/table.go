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
func (s *Snapshot) Table(now Millis) Table {
	t := Table{Now: now, Holds: s.Holds(), Waits: s.Waits(), Away: make(map[Ticket]bool), Format: s.format, Pauses: s.pauses, Hosts: s.records, Sites: s.sites, Pools: s.pools, Settled: s.settled}
	t.Clock, t.Deadlocks = s.clock, s.deadlocks
	slices.SortFunc(t.Waits, waitsByRank)
	for _, w := range t.Waits {
		if s.Away(w.Ask.Node) || s.sites.drains(s.pauses, w.Request.Process.Origin()) && !w.Request.Wants().Pass.inner() {
			t.Away[w.Ticket] = true
		}
	}
	return t
}

package schema

import (
	"slices"

	"github.com/lockerd/lockerd/internal/rules/fact"
)

// This file has the values that the table gives to its readers. They are never stored.

// CountedWaits returns Waits without the standbys that fsm.View.LongestCountedWait leaves out.
func (t Table) CountedWaits() []*Wait {
	holders := make(map[string][]*Hold) // of the locks that have standbys
	for _, w := range t.Waits {
		if w.mayBeIntended() {
			for _, lock := range w.Request.Locks {
				holders[lock] = nil
			}
		}
	}
	for _, h := range t.Holds {
		for _, lock := range h.Locks {
			if list, hasStandby := holders[lock]; hasStandby {
				holders[lock] = append(list, h)
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(t.Waits), IntendedWaits(func(s Service) bool {
		return slices.ContainsFunc(holders[s.Lock], func(h *Hold) bool { return s.IsServedBy(h, t.Hosts, t.Now) })
	}))
}

func (w *Wait) mayBeIntended() bool { return w.Request.Standby || w.Request.Once != 0 }

// IntendedWaits returns a function that reports whether a waiter is a standby of a service that is served. A waiter with
// Once counts as a standby of the run whose result it awaits.
func IntendedWaits(isServed func(Service) bool) func(*Wait) bool {
	served := make(map[Service]bool) // all replicas of a service have the same answer, and a pool may have many holders
	return func(w *Wait) bool {
		return w.mayBeIntended() && slices.ContainsFunc(w.Request.Locks, func(lock string) bool {
			wanted := ServiceOf(&w.Request, lock)
			if !w.Request.Standby {
				wanted.asked, wanted.window = w.Asked, w.Request.Once
			}
			if _, known := served[wanted]; !known {
				served[wanted] = isServed(wanted)
			}
			return served[wanted]
		})
	}
}

// A Service is the job for which a standby waits under one lock.
type Service struct {
	Lock, name string
	program    string // counts only if the user has given no name
	named      bool

	// If window is not 0, only a run that covers such a request serves it.
	asked  Moment
	window Millis
}

// ServiceOf returns the service that a request would provide under a lock.
func ServiceOf(a *Acquire, lock string) Service {
	if a.Call.Name != "" && !a.ImpliedName {
		return Service{Lock: lock, name: a.Call.Name, named: true}
	}
	return Service{Lock: lock, name: a.Call.Name, program: a.Command}
}

// IsJobOf reports whether the holder runs this service.
func (s Service) IsJobOf(h *Hold) bool {
	return h.Call.Name == s.name && (s.named || h.Command == s.program)
}

// IsServedBy reports whether the holder runs this service, and needs no person.
func (s Service) IsServedBy(h *Hold, hosts Hosts, now Millis) bool {
	isRunOfOnce := h.Run != nil && h.Run.Once
	isInWindow := s.window == 0 || isRunOfOnce && h.Run.Covers(s.asked, s.window)
	return s.IsJobOf(h) && isInWindow && h.Standing(hosts, now).Well()
}

// TellsUsersApart reports whether a pool is fair, or has a cap for each user.
func (p Pools) TellsUsersApart(lock string) bool {
	i, found := p.Search(lock)
	return found && (p[i].Fair || p[i].PerUser != 0)
}

// Finding is a hold with its standing.
type Finding struct {
	Hold     *Hold
	Standing Standing
	Wanted   bool // a request waits for one of its locks
}

// NeedsPerson is [Standing.NeedsPerson].
func (f Finding) NeedsPerson() bool { return f.Standing.NeedsPerson(f.Wanted) }

// RunsJob reports whether the job of a hold is known to run. That is stricter than [Standing.Well], which only says
// that its locks will not be stuck.
func (f Finding) RunsJob() bool {
	h := f.Hold
	lives := f.Standing == StandingRenewed || f.Standing == StandingWatched
	kept := h.Facts().Kept
	goesOn := kept == "" || kept == fact.KeptIntended
	return lives && goesOn && h.Ending == nil
}

// Table lists all holds and waiters at one moment. Its values must not be changed.
type Table struct {
	Now   Millis
	Holds []*Hold              // sorted by the name of their first lock, and then by fence
	Waits []*Wait              // in the order of the queues: by queue number, unless some have a priority
	Away  map[QueueNumber]bool // waiters that are passed over, since their nodes are disconnected or their hosts drained

	Format  uint64 // the format that the cluster uses
	Pauses  Pauses
	Hosts   Hosts
	Sites   Sites
	Pools   Pools
	Settled Millis // see fsm.View.Settled

	Clock     Clock
	Deadlocks []*Cycle // see fsm.View.Deadlocks
}

// Age returns how long ago one of the table's times was, with elections and outages.
func (t Table) Age(then Millis) Millis { return t.Clock.Between(then, t.Now) }

// Sort puts Holds and Waits into their order.
func (t Table) Sort() {
	slices.SortFunc(t.Holds, HoldsByName)
	slices.SortFunc(t.Waits, WaitsByRank)
}

// Counts are the sizes of the table.
type Counts struct {
	Locks       int // held or waited for
	Holds       int
	Waits       int
	Nodes       int     // open incarnations
	Orders      int     // open orders
	Order       OrderID // the highest id so far
	Ended       OrdersEnded
	Fence       Fence       // the highest fence so far
	QueueNumber QueueNumber // the highest queue number so far
	Floor       uint64      // fences and queue numbers given out since the last fsm.Machine.Recover are above this number
}

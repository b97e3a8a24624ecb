package fsm

import "slices"

// OldestCountedWait returns the waiter that has waited longest, or nil. It leaves out each [Acquire.Standby] whose job is
// known to be well under one of its locks, because that wait is intended. now is the replicated time.
func (m *Machine) OldestCountedWait(now Millis) *Wait {
	now = max(now, m.now)
	isIntended := intendedWaits(func(s service) bool { return m.isServed(s, now) })
	for s := m.byTicket.first(); s != nil; s = m.byTicket.after(rank{ticket: s.claim.wait.Ticket}) {
		if !isIntended(s.claim.wait) {
			return s.claim.wait
		}
	}
	return nil
}

// CountedWaits returns Waits without the standbys that [Machine.OldestCountedWait] leaves out.
func (t Table) CountedWaits() []*Wait {
	holders := make(map[string][]*Hold) // of the locks that have standbys
	for _, w := range t.Waits {
		if w.Request.Standby {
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
	return slices.DeleteFunc(slices.Clone(t.Waits), intendedWaits(func(s service) bool {
		return slices.ContainsFunc(holders[s.lock], func(h *Hold) bool { return s.isServedBy(h, t.Hosts, t.Now) })
	}))
}

// intendedWaits returns a function that reports whether a waiter is a standby of a service that is served.
func intendedWaits(isServed func(service) bool) func(*Wait) bool {
	served := make(map[service]bool) // all replicas of a service have the same answer, and a pool may have many holders
	return func(w *Wait) bool {
		return w.Request.Standby && slices.ContainsFunc(w.Request.Locks, func(lock string) bool {
			wanted := serviceOf(&w.Request, lock)
			if _, known := served[wanted]; !known {
				served[wanted] = isServed(wanted)
			}
			return served[wanted]
		})
	}
}

// A service is the job for which a standby waits under one lock.
type service struct {
	lock, name string
	program    string // counts only if the user has given no name
	named      bool
}

func serviceOf(a *Acquire, lock string) service {
	if a.Call.Name != "" && !a.ImpliedName {
		return service{lock: lock, name: a.Call.Name, named: true}
	}
	return service{lock: lock, name: a.Call.Name, program: a.Command}
}

func (s service) isJobOf(h *Hold) bool {
	return h.Call.Name == s.name && (s.named || h.Command == s.program)
}

func (s service) isServedBy(h *Hold, hosts Hosts, now Millis) bool {
	return s.isJobOf(h) && h.Standing(hosts, now).Well()
}

// isServed reports whether a holder of the service's lock does that job, and is known to be well.
func (m *Machine) isServed(s service, now Millis) bool {
	for holder := m.locks.get(s.lock).holders.head; holder != nil; holder = holder.next {
		if s.isServedBy(holder.claim.hold, m.records, now) {
			return true
		}
	}
	return false
}

package history

import (
	"cmp"
	"slices"

	"github.com/lockerd/lockerd/fsm"
)

// findSuspects names every lock for which addTrouble may find something. A farm has few of them among its many
// running jobs, and every reading of the metrics asks for them.
func findSuspects(m *fsm.Machine, schedules []fsm.Schedule, now fsm.Millis) map[string]bool {
	suspects := make(map[string]bool)
	for _, s := range schedules {
		suspects[s.Lock] = true
	}
	for _, j := range m.AllResults() {
		if j.Failure != nil {
			suspects[j.Lock] = true
		}
	}
	hosts, doubted := m.Hosts(), m.Unrenewed()
	for _, host := range hosts {
		if host.State == fsm.HostSilent {
			doubted = slices.AppendSeq(doubted, m.HoldsFrom(host.Origin))
		}
	}
	overdue := slices.DeleteFunc(doubted, func(h *fsm.Hold) bool { return !isOverdue(h, hosts, now) })
	for _, h := range slices.Concat(overdue, m.HoldsWithWarnings(), m.Doubted()) {
		for _, lock := range h.Locks {
			suspects[lock] = true
		}
	}
	return suspects
}

// readLocks returns what the table has for some locks. A claim of several of them is listed once.
func readLocks(m *fsm.Machine, locks map[string]bool) (holds []*fsm.Hold, waits []*fsm.Wait, results []*fsm.JobResult) {
	for lock := range locks {
		holds = append(holds, m.Holders(lock)...)
		waits = slices.AppendSeq(waits, m.Queue(lock))
		results = append(results, m.Results(lock)...)
	}
	slices.SortFunc(holds, func(a, b *fsm.Hold) int { return cmp.Compare(a.Fence, b.Fence) })
	slices.SortFunc(waits, func(a, b *fsm.Wait) int { return cmp.Compare(a.Ticket, b.Ticket) })
	return slices.Compact(holds), slices.Compact(waits), results
}

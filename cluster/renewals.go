package cluster

import (
	"time"

	"github.com/lockerd/lockerd/fsm"
)

// Most commands of a farm renew holds with a failover time. No job waits for these, so they travel
// together: all jobs of a host renew in the same moment, their node sends the burst in a few writes
// (link.Send), and the leader lets it wait for the next log entry.

const (
	// routineWait is how long a routine command waits for an entry, before it causes one.
	routineWait = 50 * time.Millisecond

	// An earlier renewal is no routine: a client that has waited for its lock renews before it starts its job.
	routineAfter = fsm.Millis(2000)
)

// failoverRenewal returns c, if it renews a hold with a failover time. Only these report a pin.
func failoverRenewal(c fsm.Command) (r fsm.Renew, ok bool) {
	r, ok = c.(fsm.Renew)
	return r, ok && r.Pin.Turn != 0
}

// isRoutine reports whether c renews a hold whose job runs, and has time to spare.
func (lead *leaderTerm) isRoutine(c fsm.Command) (routine bool) {
	if r, ok := failoverRenewal(c); ok {
		lead.replica.View(func(m *fsm.Machine) {
			h, now := m.Timing(r.Fence), lead.now()
			routine = now > h.Granted+routineAfter && now < h.Renewed+h.Failover/2
		})
	}
	return routine
}

// wakeSoon makes the proposer look at its queue within routineWait.
func (pr *proposer) wakeSoon() {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	if pr.waits || pr.queue.Len() == 0 {
		return
	}
	pr.waits = true
	if pr.soon == nil {
		pr.soon = time.AfterFunc(routineWait, func() { signal(pr.wake) })
	} else {
		pr.soon.Reset(routineWait)
	}
}

// cancelWake is for an empty queue. Otherwise the timer would cause an entry for later routine commands,
// which can still wait. The caller holds pr.mu.
func (pr *proposer) cancelWake() {
	if pr.waits {
		pr.waits = false
		pr.soon.Stop()
	}
}

package fsm

import (
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// This file keeps the order of the queues through a restart of the only server. All waiters lose their connections then,
// and return in any order. The first to return must not pass the others, and an absent one must get no lock, because it
// may be gone. So for a short time no waiter is granted a lock, and no new request passes a waiter. See schema.NodesAway.

// standsStill reports whether a lock is kept for waiters that may return. l may be nil.
func (m *View) standsStill(l *lock) bool { return m.returnBy != 0 && l != nil && l.waiting() > 0 }

// resumeQueuesIfAllBack ends the wait early if no disconnected node has a waiter.
func (m *Machine) resumeQueuesIfAllBack() {
	if !slices.ContainsFunc(m.sessions, func(s *session) bool { return s.node.Away && len(s.waits) > 0 }) {
		m.resumeQueues()
		m.grantWaiters()
	}
}

// expireRestart ends the wait if its time has come. The caller must call grantWaiters.
func (m *Machine) expireRestart() {
	if m.returnBy != 0 && m.returnBy <= m.now {
		m.resumeQueues()
	}
}

func (m *Machine) resumeQueues() {
	m.returnBy = 0
	m.markQueuesDirty()
}

func (m checker) checkRestart() error {
	if m.returnBy != 0 && (m.returnBy <= m.now || m.format < schema.FormatRestarted) {
		return fmt.Errorf("I20: the queues stand still until %d, at time %d and in format %d", m.returnBy, m.now, m.format)
	}
	return nil
}

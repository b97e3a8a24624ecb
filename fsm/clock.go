package fsm

import (
	"errors"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// Clock returns the table's clock.
func (m *View) Clock() schema.Clock { return m.clock }

func (m *Machine) syncClock() {
	if m.format < schema.FormatQueues || m.unix == 0 || max(m.now, m.unix) > schema.MaxTime {
		return
	}
	m.clock.Sync(m.ago(0))
}

func (m checker) checkClock() error {
	if !m.clock.IsValid(m.now) || slices.ContainsFunc(m.waits.claims, func(w *claim) bool { return w.wait.Missed > m.clock.Missed() }) {
		return errors.New("I7: the gaps of the clock are out of order, or in the future")
	}
	return nil
}

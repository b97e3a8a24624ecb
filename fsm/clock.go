package fsm

import (
	"errors"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// This file relates the table's time to real time: see Time in the package comment. A gap is a span that the table has not
// counted, such as an outage. The steady time is the table's time plus all earlier gaps.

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

// NowAt estimates the table's time at a Unix time after its last entry.
func (m *View) NowAt(unix schema.Millis) schema.Millis {
	s := m.clock.Synced()
	if s.Unix == 0 || unix < s.Unix {
		return m.now
	}
	return max(m.now, s.Table+unix-s.Unix)
}

func (m *Machine) ago(span schema.Millis) schema.Moment { return m.entryTime().Ago(span) }

func (m *View) steadyTime(at schema.Millis) schema.Millis { return m.entryTime().SteadyTime(at) }

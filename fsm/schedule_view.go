package fsm

import "github.com/lockerd/lockerd/fsm/schema"

// Schedules returns the locks that have run with Once, in no order.
func (m *View) Schedules() []schema.Schedule { return m.SchedulesAt(m.unix) }

// SchedulesAt is [View.Schedules] at a Unix time. Runs that seem to end after that time do not count for Due.
func (m *View) SchedulesAt(unix schema.Millis) []schema.Schedule {
	return m.runClerk().Schedules(unix)
}

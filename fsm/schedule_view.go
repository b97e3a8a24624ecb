package fsm

import (
	"math"
	"slices"
)

// Schedule sums up the remembered runs with Once of a lock.
type Schedule struct {
	Lock             string
	Runs             int    // retries do not count; from 2 on, the periods are known
	Ended, Succeeded Millis // the Unix times at which the last run and the last successful run ended, or 0
	Period           Millis // the longest time between two starts in the last one to three weeks, and at least Recent
	Recent           Millis // the same among the remembered runs, and at least the window

	User string // of the last run
	Due  Millis // the Unix time after which it is overdue; 0 if it has no period yet, or is excused until its next run
}

// A schedule is overdue after a tenth more than its period, and overdueSlack. A [Dismiss] depends on this rule, so a
// change needs a new format.
const overdueSlack = Millis(30 * 60_000)

// ClockSlack is how far the end of a run may lie in the future, because clocks differ. A later time proves nothing.
const ClockSlack = Millis(60_000)

// horizon returns the latest time that proves something at a Unix time.
func (m *Machine) horizon(unix Millis) Millis {
	if m.format < formatSameJob || unix == 0 {
		return math.MaxUint64
	}
	return unix + ClockSlack
}

// IsOverdue reports whether the schedule has missed its time at a Unix time.
func (s Schedule) IsOverdue(unix Millis) bool { return s.Due != 0 && unix > s.Due }

// asked returns the moment when the client of a run began to ask.
func (s *Start) asked() Moment {
	return Moment{Table: s.At.Table - min(s.At.Table, s.Late), Unix: s.At.Unix - min(s.At.Unix, s.Late)}
}

// Schedules returns the locks that have run with Once, in no order.
func (m *Machine) Schedules() []Schedule { return m.SchedulesAt(m.unix) }

// SchedulesAt is [Machine.Schedules] at a Unix time. Runs that seem to end after that time do not count for Due.
func (m *Machine) SchedulesAt(unix Millis) (list []Schedule) {
	for _, h := range m.histories.unsorted() {
		if h.last != nil {
			list = append(list, m.scheduleOf(h, unix))
		}
	}
	return list
}

// scheduleOf needs a history whose last is set.
func (m *Machine) scheduleOf(h *history, unix Millis) Schedule {
	s := Schedule{Lock: h.name, Ended: h.last.At.Unix + h.last.Took, Recent: h.window, User: h.last.UserName()}
	if h.good != nil {
		s.Succeeded = h.good.At.Unix + h.good.Took
	}
	var first, previous *Run // first has opened the window of previous
	for i, r := range h.runs {
		if !r.Once {
			continue
		}
		if previous != nil && !h.repeatsJob(i) { // the first runs of two jobs show no period
			first = r
		} else if previous == nil || previous.Exit.succeeded() || !m.covers(&first.Start, r.asked(), h.window) {
			s.Runs, first = s.Runs+1, r
		}
		if previous != nil {
			s.Recent = max(s.Recent, m.timeBetween(previous.At, r.At))
		}
		previous = r
	}
	if len(h.runs) == MaxRuns && (h.periods.previous != 0 || h.periods.age >= h.window-min(h.window/10, maxSlack)) {
		s.Runs = max(s.Runs, 2) // many failures have pushed the earlier windows out of the list
	}
	s.Period = max(s.Recent, m.crediblePeriod(h.periods.present), m.crediblePeriod(h.periods.previous))
	if s.Runs > 1 && h.excused != untilNextRun {
		s.Due = m.served(h, m.horizon(unix)) + s.Period + s.Period/10 + overdueSlack
	}
	return s
}

// served returns the Unix time from which a schedule's period counts: that of its last run that has not failed, or of
// its excuse. A run of the same job without Once counts too. Only the end of a mute may lie beyond the horizon.
func (m *Machine) served(h *history, horizon Millis) (at Millis) {
	count := func(unix Millis) {
		if unix <= horizon {
			at = max(at, unix)
		}
	}
	if h.good != nil {
		count(h.good.At.Unix + h.good.Took)
	}
	for _, r := range h.runs {
		if r.Once && r.Job.Judge(r.Cause, r.Exit) != VerdictFailed {
			count(r.At.Unix + r.Took)
		}
	}
	for _, j := range m.Results(h.name) {
		if j.once {
			count(j.served)
		}
	}
	if h.excused <= horizon || slices.ContainsFunc(m.results.mutes, func(v Mute) bool { return v.Until == h.excused }) {
		at = max(at, h.excused)
	}
	return at
}

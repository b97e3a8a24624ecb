package fsm

import (
	"math"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// A schedule is overdue after a tenth more than its period, and overdueSlack. A [schema.Dismiss] depends on this rule, so a
// change needs a new format.
const overdueSlack = schema.Millis(30 * 60_000)

// horizon returns the latest time that proves something at a Unix time.
func (k *runClerk) horizon(unix schema.Millis) schema.Millis {
	if k.format < schema.FormatSameJob || unix == 0 {
		return math.MaxUint64
	}
	return unix + schema.ClockSlack
}

// askedAt returns the moment when the client of a run began to ask.
func askedAt(s *schema.Start) schema.Moment {
	return schema.Moment{Table: s.At.Table - min(s.At.Table, s.Late), Unix: s.At.Unix - min(s.At.Unix, s.Late)}
}

// Schedules returns the locks that have run with Once, in no order.
func (m *Machine) Schedules() []schema.Schedule { return m.SchedulesAt(m.unix) }

// SchedulesAt is [Machine.Schedules] at a Unix time. Runs that seem to end after that time do not count for Due.
func (m *Machine) SchedulesAt(unix schema.Millis) []schema.Schedule {
	return m.runClerk().schedules(unix)
}

// schedules describes the locks that have run with Once, in no order. Runs that seem to end after the Unix time do not count for Due.
func (k *runClerk) schedules(unix schema.Millis) (list []schema.Schedule) {
	for _, h := range k.histories.unsorted() {
		if h.last != nil {
			list = append(list, k.scheduleOf(h, unix))
		}
	}
	return list
}

// scheduleOf needs a history whose last is set.
func (k *runClerk) scheduleOf(h *history, unix schema.Millis) schema.Schedule {
	s := schema.Schedule{Lock: h.name, Ended: h.last.At.Unix + h.last.Took, Recent: h.window, User: h.last.UserName()}
	if h.good != nil {
		s.Succeeded = h.good.At.Unix + h.good.Took
	}
	var first, previous *schema.Run // first has opened the window of previous
	for i, r := range h.runs {
		if !r.Once {
			continue
		}
		if previous != nil && !h.repeatsJob(i) { // the first runs of two jobs show no period
			first = r
		} else if previous == nil || exitSucceeded(previous.Exit) || !k.covers(&first.Start, askedAt(&r.Start), h.window) {
			s.Runs, first = s.Runs+1, r
		}
		if previous != nil {
			s.Recent = max(s.Recent, k.timeBetween(previous.At, r.At))
		}
		previous = r
	}
	if len(h.runs) == schema.MaxRuns && (h.periods.previous != 0 || h.periods.age >= h.window-min(h.window/10, schema.MaxSlack)) {
		s.Runs = max(s.Runs, 2) // many failures have pushed the earlier windows out of the list
	}
	s.Period = max(s.Recent, k.crediblePeriod(h.periods.present), k.crediblePeriod(h.periods.previous))
	if s.Runs > 1 && h.excused != schema.UntilNextRun {
		s.Due = k.served(h, k.horizon(unix)) + s.Period + s.Period/10 + overdueSlack
	}
	return s
}

// served returns the Unix time from which a schedule's period counts: that of its last run that has not failed, or of
// its excuse. A run of the same job without Once counts too. Only the end of a mute may lie beyond the horizon.
func (k *runClerk) served(h *history, horizon schema.Millis) (at schema.Millis) {
	count := func(unix schema.Millis) {
		if unix <= horizon {
			at = max(at, unix)
		}
	}
	if h.good != nil {
		count(h.good.At.Unix + h.good.Took)
	}
	for _, r := range h.runs {
		if r.Once && r.Job.Judge(r.Cause, r.Exit) != schema.VerdictFailed {
			count(r.At.Unix + r.Took)
		}
	}
	for _, j := range k.results.of(h.name) {
		if j.Scheduled() {
			count(j.Served())
		}
	}
	if h.excused <= horizon || slices.ContainsFunc(k.results.Mutes(), func(v Mute) bool { return v.Until == h.excused }) {
		at = max(at, h.excused)
	}
	return at
}

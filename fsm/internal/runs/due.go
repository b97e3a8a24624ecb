package runs

import (
	"math"
	"slices"

	"github.com/lockerd/lockerd/fsm/jobs"
	"github.com/lockerd/lockerd/fsm/schema"
)

// This file says when the next run of a schedule is due. The period is the longest recent time between two starts. A
// schedule is served by a run that has not failed, and excused by a Dismiss.

// Excuse makes the time of the selected schedules count from their last runs, whatever their results.
// After a mute, it counts from the mute's end.
func (k *Txn) Excuse(d *jobs.Dismissal) {
	for _, old := range k.histories.All() {
		if old.last == nil || !d.HasLock(old.Lock) {
			continue
		}
		if !d.IsForAllJobs() && !slices.ContainsFunc(k.results.Of(old.Lock), func(j *jobs.Result) bool { return j.Scheduled() && d.HasJob(j) }) {
			continue
		}
		h, s := *old, k.scheduleOf(old, k.Unix)
		overdue := s.IsOverdue(k.Unix)
		selected := d.Selects(h.Lock, s.User, overdue)
		if !selected {
			continue
		}
		if h.excused != schema.UntilNextRun {
			h.excused = max(min(h.excused, k.Unix), min(s.Ended, k.horizon(k.Unix)))
		}
		switch {
		case d.Retired:
			h.excused = schema.UntilNextRun
		case d.For != 0 && h.excused != schema.UntilNextRun:
			h.excused = k.Unix + d.For
		case k.scheduleOf(&h, k.Unix).IsOverdue(k.Unix):
			h.excused = schema.UntilNextRun
		}
		k.histories.put(h)
		if overdue {
			d.Overdue, d.Changed = d.Overdue+1, append(d.Changed, h.Lock)
		}
	}
}

// periodMemory is the shortest time for which a schedule remembers a pause between two runs. It is
// longer than a week, so that one weekend is remembered until the next has ended. It is not much longer,
// because an outage looks like a pause too.
const periodMemory = schema.Millis(8 * 24 * 3_600_000)

// periods has the longest times between two starts of a schedule, in two spans of about periodMemory.
type periods struct {
	present, previous schema.Millis
	age               schema.Millis // of the present span
}

// note counts the time between the two latest starts.
func (p *periods) note(between schema.Millis) {
	p.present, p.age = max(p.present, between), p.age+min(between, periodMemory)
	if p.age >= periodMemory {
		*p = periods{previous: p.present}
	}
}

// mayHaveLasted reports whether a span on the leaders' wall clocks is credible, although the table has counted only
// a part of it. The table misses outages, and servers may be off on most of each day. A larger excess is a wrong date.
//
// A wrong date on the leader lengthens the period of a job, but only if it is off by less than eight days or four
// periods. The cluster ignores a larger jump of the date.
func mayHaveLasted(span, counted schema.Millis) bool {
	const maxOffPerOn = 4
	return span <= counted || span-counted <= periodMemory || (span-counted)/maxOffPerOn <= counted
}

// timeBetween returns the time between two starts of a schedule.
func (k *Txn) timeBetween(a, b schema.Moment) schema.Millis {
	span, counted := a.Until(b), b.Table-min(a.Table, b.Table)
	if k.Format >= schema.FormatDates && !mayHaveLasted(span, counted) {
		return counted
	}
	return span
}

// crediblePeriod returns 0 for a period that a wrong date has caused below FormatDates.
func (k *Txn) crediblePeriod(period schema.Millis) schema.Millis {
	if k.Format >= schema.FormatDates && !mayHaveLasted(period, k.Now) {
		return 0
	}
	return period
}

// A schedule is overdue after a tenth more than its period, and overdueSlack. A [schema.Dismiss] depends on this rule, so a
// change needs a new format.
const overdueSlack = schema.Millis(30 * 60_000)

// horizon returns the latest time that proves something at a Unix time.
func (k *Txn) horizon(unix schema.Millis) schema.Millis {
	if k.Format < schema.FormatSameJob || unix == 0 {
		return math.MaxUint64
	}
	return unix + schema.ClockSlack
}

// askedAt returns the moment when the client of a run began to ask.
func askedAt(s *schema.Start) schema.Moment {
	return schema.Moment{Table: s.At.Table - min(s.At.Table, s.Late), Unix: s.At.Unix - min(s.At.Unix, s.Late)}
}

// Schedules describes the locks that have run with Once, in no order. Runs that seem to end after the Unix time do not count for Due.
func (k *Txn) Schedules(unix schema.Millis) (list []schema.Schedule) {
	for _, h := range k.histories.All() {
		if h.last != nil {
			list = append(list, k.scheduleOf(h, unix))
		}
	}
	return list
}

// scheduleOf needs a history whose last is set.
func (k *Txn) scheduleOf(h *History, unix schema.Millis) schema.Schedule {
	s := schema.Schedule{Lock: h.Lock, Ended: h.last.At.Unix + h.last.Took, Recent: h.window, User: h.last.UserName()}
	if h.good != nil {
		s.Succeeded = h.good.At.Unix + h.good.Took
	}
	var first, previous *schema.Run // first has opened the window of previous
	for i, r := range h.Runs {
		if !r.Once {
			continue
		}
		if previous != nil && !h.repeatsJob(i) { // the first runs of two jobs show no period
			first = r
		} else if previous == nil || exitSucceeded(previous.Exit) || !k.Covers(&first.Start, askedAt(&r.Start), h.window) {
			s.Runs, first = s.Runs+1, r
		}
		if previous != nil {
			s.Recent = max(s.Recent, k.timeBetween(previous.At, r.At))
		}
		previous = r
	}
	if len(h.Runs) == schema.MaxRuns && (h.periods.previous != 0 || h.periods.age >= h.window-min(h.window/10, schema.MaxSlack)) {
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
func (k *Txn) served(h *History, horizon schema.Millis) (at schema.Millis) {
	count := func(unix schema.Millis) {
		if unix <= horizon {
			at = max(at, unix)
		}
	}
	if h.good != nil {
		count(h.good.At.Unix + h.good.Took)
	}
	for _, r := range h.Runs {
		if r.Once && r.Job.Judge(r.Cause, r.Exit) != schema.VerdictFailed {
			count(r.At.Unix + r.Took)
		}
	}
	for _, j := range k.results.Of(h.Lock) {
		if j.Scheduled() {
			count(j.Served())
		}
	}
	if h.excused <= horizon || slices.ContainsFunc(k.results.Mutes(), func(v jobs.Mute) bool { return v.Until == h.excused }) {
		at = max(at, h.excused)
	}
	return at
}

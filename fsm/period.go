package fsm

import "github.com/lockerd/lockerd/fsm/schema"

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

// formatDates is the first format in which a wrong date does not lengthen the period of a schedule.
const formatDates = 12

// mayHaveLasted reports whether a span on the leaders' wall clocks is credible, although the table has counted only
// a part of it. The table misses outages, and servers may be off on most of each day. A larger excess is a wrong date.
func mayHaveLasted(span, counted schema.Millis) bool {
	const maxOffPerOn = 4
	return span <= counted || span-counted <= periodMemory || (span-counted)/maxOffPerOn <= counted
}

// timeBetween returns the time between two starts of a schedule.
func (k *runClerk) timeBetween(a, b schema.Moment) schema.Millis {
	span, counted := a.Until(b), b.Table-min(a.Table, b.Table)
	if k.format >= formatDates && !mayHaveLasted(span, counted) {
		return counted
	}
	return span
}

// crediblePeriod returns 0 for a period that a wrong date has caused below formatDates.
func (k *runClerk) crediblePeriod(period schema.Millis) schema.Millis {
	if k.format >= formatDates && !mayHaveLasted(period, k.now) {
		return 0
	}
	return period
}

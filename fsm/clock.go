package fsm

import (
	"errors"
	"slices"
	"sort"
)

const (
	// minGap is the shortest gap that a Clock notes. Shorter ones add up until they reach it.
	minGap = Millis(100)

	// setBack is how far the Unix time must fall behind before a Clock takes it for corrected. If the
	// Clock followed every step back, each change between two leaders would count their difference again.
	setBack = Millis(60_000)

	maxGaps = 256
)

// Clock knows the time that the table has not counted: see Time in the package comment. It is a
// value that later entries do not change. The zero Clock has missed nothing.
type Clock struct {
	synced Moment // the table's time and the Unix time should advance together from here
	missed Millis // the sum of all gaps
	gaps   []gap  // the latest maxGaps, by time
}

// gap is a span of time that the table has not counted.
type gap struct {
	end    Millis // the table's time after the gap
	before Millis // Clock.missed before the gap
}

// Clock returns the table's clock.
func (m *Machine) Clock() Clock { return m.clock }

// Between returns how much time has really passed between two of the table's times, or 0 if to is
// not later.
func (c Clock) Between(from, to Millis) Millis {
	if to <= from {
		return 0
	}
	return to - from + c.missedBy(to) - c.missedBy(from)
}

func (c Clock) missedBy(at Millis) Millis {
	if i := sort.Search(len(c.gaps), func(i int) bool { return c.gaps[i].end > at }); i < len(c.gaps) {
		return c.gaps[i].before
	}
	return c.missed
}

// Missed returns the sum of all gaps.
func (c Clock) Missed() Millis { return c.missed }

// Synced returns the moment from which the table's time and the Unix time should advance together.
func (c Clock) Synced() Moment { return c.synced }

// sync notes a gap if the Unix time of an entry has run ahead of the table's time.
func (c *Clock) sync(now Moment) {
	switch expected := c.synced.Unix + now.Table - c.synced.Table; {
	case c.synced.Unix == 0 || now.Unix+setBack <= expected:
	case now.Unix >= expected+minGap:
		c.gaps = slices.Concat(c.gaps[max(0, len(c.gaps)-maxGaps+1):], []gap{{end: now.Table, before: c.missed}})
		c.missed = min(c.missed+now.Unix-expected, maxTime)
	default:
		return
	}
	c.synced = now
}

// isValid reports whether the gaps are in order, and none is later than now.
func (c Clock) isValid(now Millis) bool {
	valid := c.synced.Table <= now && max(c.synced.Unix, c.missed) <= maxTime
	next := gap{end: c.synced.Table, before: c.missed}
	for _, g := range slices.Backward(c.gaps) {
		valid, next = valid && g.end <= next.end && g.before <= next.before, g
	}
	return valid
}

func (m *Machine) syncClock() {
	if m.format < FormatQueues || m.unix == 0 || max(m.now, m.unix) > maxTime {
		return
	}
	m.clock.sync(m.ago(0))
}

func (m *Machine) checkClock() error {
	if !m.clock.isValid(m.now) || slices.ContainsFunc(m.waits.claims, func(w *claim) bool { return w.wait.Missed > m.clock.Missed() }) {
		return errors.New("I7: the gaps of the clock are out of order, or in the future")
	}
	return nil
}

func appendClock(b []byte, c Clock) []byte {
	b = appendUvarints(appendMoment(b, c.synced), uint64(c.missed), uint64(len(c.gaps)))
	for _, g := range c.gaps {
		b = appendUvarints(b, g.end, g.before)
	}
	return b
}

func (r *reader) clock() Clock {
	c := Clock{synced: r.moment(), missed: r.millis()}
	for range r.count(maxGaps, 2, "gaps of the clock") {
		c.gaps = append(c.gaps, gap{end: r.millis(), before: r.millis()})
	}
	return c
}

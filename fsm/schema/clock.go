package schema

import (
	"slices"
	"sort"

	"github.com/lockerd/lockerd/fsm/internal/wire"
)

const (
	// MinGap is the shortest gap that a Clock notes. Shorter ones add up until they reach it.
	MinGap = Millis(100)

	// setBack is how far the Unix time must fall behind before a Clock takes it for corrected. If the
	// Clock followed every step back, each change between two leaders would count their difference again.
	setBack = Millis(60_000)

	maxGaps = 256
)

// Clock knows the time that the table has not counted: see Time in the comment of package fsm. It is a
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

// Between returns how much time has really passed between two of the table's times, or 0 if to is
// not later.
func (c Clock) Between(from, to Millis) Millis {
	if to <= from {
		return 0
	}
	return to - from + c.MissedBy(to) - c.MissedBy(from)
}

// MissedBy returns the sum of the gaps up to one of the table's times.
func (c Clock) MissedBy(at Millis) Millis {
	if i := sort.Search(len(c.gaps), func(i int) bool { return c.gaps[i].end > at }); i < len(c.gaps) {
		return c.gaps[i].before
	}
	return c.missed
}

// Missed returns the sum of all gaps.
func (c Clock) Missed() Millis { return c.missed }

// Synced returns the moment from which the table's time and the Unix time should advance together.
func (c Clock) Synced() Moment { return c.synced }

// Sync notes a gap if the Unix time of an entry has run ahead of the table's time.
//
// The list of gaps corrects every age, and costs no memory for each hold. A wall clock that jumps ahead looks like a
// gap. It makes ages too long, but ends no hold and reorders no queue.
func (c *Clock) Sync(now Moment) {
	switch expected := c.synced.Unix + now.Table - c.synced.Table; {
	case c.synced.Unix == 0 || now.Unix+setBack <= expected:
	case now.Unix >= expected+MinGap:
		c.gaps = slices.Concat(c.gaps[max(0, len(c.gaps)-maxGaps+1):], []gap{{end: now.Table, before: c.missed}})
		c.missed = min(c.missed+now.Unix-expected, MaxTime)
	default:
		return
	}
	c.synced = now
}

// IsValid reports whether the gaps are in order, and none is later than now.
func (c Clock) IsValid(now Millis) bool {
	valid := c.synced.Table <= now && max(c.synced.Unix, c.missed) <= MaxTime
	next := gap{end: c.synced.Table, before: c.missed}
	for _, g := range slices.Backward(c.gaps) {
		valid, next = valid && g.end <= next.end && g.before <= next.before, g
	}
	return valid
}

// AppendClock writes the clock of a snapshot.
func AppendClock(b []byte, c Clock) []byte {
	b = wire.AppendUvarints(AppendMoment(b, c.synced), uint64(c.missed), uint64(len(c.gaps)))
	for _, g := range c.gaps {
		b = wire.AppendUvarints(b, g.end, g.before)
	}
	return b
}

// ReadClock reads the result of [AppendClock].
func ReadClock(r *wire.Reader) Clock {
	c := Clock{synced: ReadMoment(r), missed: ReadMillis(r)}
	for range r.Count(maxGaps, 2, "gaps of the clock") {
		c.gaps = append(c.gaps, gap{end: ReadMillis(r), before: ReadMillis(r)})
	}
	return c
}

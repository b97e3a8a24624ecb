package fsm

import (
	"cmp"
	"encoding/binary"
	"slices"
)

// Lower bounds for the size of an encoded run and history, in bytes.
const (
	leastRun     = 9
	leastHistory = 6
)

func appendMoment(b []byte, at Moment) []byte { return appendUvarints(b, at.Table, at.Unix) }

func (r *reader) moment() Moment { return Moment{Table: r.millis(), Unix: r.millis()} }

func appendStart(b []byte, s Start) []byte {
	return appendBool(appendBool(appendMoment(b, s.At), s.Once), s.Sure)
}

func (r *reader) start() Start { return Start{At: r.moment(), Once: r.bool(), Sure: r.bool()} }

func appendRun(b []byte, run *Run) []byte {
	b = appendString(appendID(appendString(appendStart(b, run.Start), run.Owner), run.ID), run.Host)
	return appendUvarints(b, uint64(run.Fence), uint64(run.Took), uint64(run.Cause), uint64(run.Exit))
}

func (r *reader) run() *Run {
	return &Run{
		Start: r.start(), Owner: r.text(MaxOwner, "owner"), ID: r.id(), Host: r.text(MaxHost, "host name"),
		Fence: Fence(r.uvarint()), Took: r.millis(), Cause: Cause(r.upTo(uint64(lastCause), "cause")), Exit: r.exit(),
	}
}

func (r *reader) exit() Exit { return Exit(r.upTo(uint64(maxExit), "exit status")) }

// sortedHistories returns the snapshot's histories, sorted by name.
func (s *Snapshot) sortedHistories() []*history {
	return slices.SortedFunc(slices.Values(s.histories), func(a, b *history) int { return cmp.Compare(a.name, b.name) })
}

func appendHistory(b []byte, h *history) []byte {
	b = binary.AppendUvarint(appendString(b, h.name), uint64(h.window))
	for _, run := range [...]*Run{h.last, h.good} {
		if b = appendBool(b, run != nil); run != nil {
			b = appendRun(b, run)
		}
	}
	b = binary.AppendUvarint(b, uint64(len(h.runs)))
	for _, run := range h.runs {
		b = appendRun(b, run)
	}
	return b
}

func (r *reader) histories(m *Machine) {
	if m.format < FormatRuns {
		return
	}
	last := ""
	for range r.count(maxHistories+maxSchedules, leastHistory, "histories") {
		h := history{name: r.string(MaxName, "lock name"), window: r.millis()}
		for _, run := range [...]**Run{&h.last, &h.good} {
			if r.bool() {
				*run = r.run()
			}
		}
		for range r.count(MaxRuns, leastRun, "runs") {
			h.runs = append(h.runs, r.run())
		}
		if h.name <= last {
			r.fail("the history of %s is out of order", brief(h.name))
			return
		}
		last = h.name
		m.histories.put(h)
	}
}

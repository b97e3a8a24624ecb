package fsm

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/lockerd/lockerd/internal/rules/share"
)

// Lower bounds for the size of an encoded run, history and job, in bytes.
const (
	leastRun     = 9
	leastHistory = 6
	leastOnceJob = 3
)

func appendMoment(b []byte, at Moment) []byte { return appendUvarints(b, at.Table, at.Unix) }

func (r *reader) moment() Moment { return Moment{Table: r.millis(), Unix: r.millis()} }

// Flags of a Start. Before FormatQueues, their byte is Start.Sure alone.
const (
	flagSure = 1 << iota
	flagLate
)

func appendStart(b []byte, s Start) []byte {
	b = append(appendBool(appendMoment(b, s.At), s.Once), flagIf(s.Sure, flagSure)|flagIf(s.Late != 0, flagLate))
	if s.Late != 0 {
		b = appendUvarints(b, s.Late)
	}
	return b
}

func (r *reader) start() Start {
	s := Start{At: r.moment(), Once: r.bool()}
	flags := r.upTo(flagSure|flagLate, "flags")
	if s.Sure = flags&flagSure != 0; flags&flagLate != 0 {
		s.Late = r.millis()
		if s.Late == 0 {
			r.fail("a run that is late by 0")
		}
	}
	return s
}

func (s *Snapshot) appendRun(b []byte, run *Run) []byte {
	b = appendString(appendID(appendString(appendStart(b, run.Start), run.Owner), run.ID), run.Host)
	b = appendUvarints(b, uint64(run.Fence), uint64(run.Took), uint64(run.Cause), uint64(run.Exit))
	if s.format >= FormatQueues {
		b = appendString(b, run.By)
	}
	if s.format >= FormatResults {
		b = appendFields(appendString(b, run.User), run.Job, (*Job).fields)
	}
	if s.format >= formatSequels {
		b = appendBool(b, run.Begun)
	}
	if s.format >= formatPrecedence && run.Begun {
		b = appendUvarints(b, run.Checkpoint)
	}
	if s.format >= formatOnceJobs && run.Once {
		b = appendString(b, run.JobName)
	}
	return b
}

func (r *reader) run(format uint64) *Run {
	run := &Run{
		Start: r.start(), Owner: r.text(MaxOwner, "owner"), ID: r.id(), Host: r.text(MaxHost, "host name"),
		Fence: Fence(r.uvarint()), Took: r.millis(), Cause: Cause(r.upTo(uint64(lastCause), "cause")), Exit: r.exit(),
	}
	if format >= FormatQueues {
		run.By = r.text(MaxOwner, "user name")
	}
	if format >= FormatResults {
		run.User, run.Job = r.text(MaxOwner, "user name"), readFields(r, (*Job).fields)
	}
	if format >= formatSequels {
		run.Begun = r.bool()
	}
	if format >= formatPrecedence && run.Begun {
		run.Checkpoint = r.uvarint()
	}
	if format >= formatOnceJobs && run.Once {
		run.JobName = r.text(MaxName, "job name")
	}
	return run
}

func (s *Snapshot) appendOnceRuns(b []byte, o onceRuns) []byte {
	for _, run := range [...]*Run{o.last, o.good} {
		b = appendBool(b, run != nil)
		if run != nil {
			b = s.appendRun(b, run)
		}
	}
	return b
}

func (r *reader) onceRuns(format uint64) (o onceRuns) {
	for _, run := range [...]**Run{&o.last, &o.good} {
		present := r.bool()
		if present {
			*run = r.run(format)
		}
	}
	return o
}

func (r *reader) exit() Exit { return Exit(r.upTo(uint64(maxExit), "exit status")) }

// sortedHistories returns the snapshot's histories, sorted by name.
func (s *Snapshot) sortedHistories() []*history {
	return slices.SortedFunc(slices.Values(s.histories), func(a, b *history) int { return cmp.Compare(a.name, b.name) })
}

func (s *Snapshot) appendHistory(b []byte, h *history) []byte {
	b = binary.AppendUvarint(appendString(b, h.name), uint64(h.window))
	if s.memory != 0 && h.window != 0 {
		b = appendString(b, h.user)
	}
	b = s.appendOnceRuns(b, onceRuns{h.last, h.good})
	if s.format >= formatOnceJobs && h.window != 0 {
		b = binary.AppendUvarint(s.appendOnceRuns(b, h.unnamed), uint64(len(h.jobs)))
		for _, j := range h.jobs {
			b = s.appendOnceRuns(appendString(b, j.name), j.onceRuns)
		}
	}
	if s.format >= FormatQueues && h.last != nil {
		b = appendBool(b, h.established)
	}
	if s.format >= formatPeriods && h.last != nil {
		b = appendUvarints(b, h.periods.present, h.periods.previous, h.periods.age)
	}
	if s.format >= FormatResults && h.last != nil {
		b = appendUvarints(b, h.excused)
	}
	b = binary.AppendUvarint(b, uint64(len(h.runs)))
	for _, run := range h.runs {
		b = s.appendRun(b, run)
	}
	return b
}

func (r *reader) histories(m *Machine) {
	if m.format < FormatRuns {
		return
	}
	last := ""
	for range r.count(maxHistories+share.MaxSchedules, leastHistory, "histories") {
		h := history{name: r.string(MaxName, "lock name"), window: r.millis()}
		if m.memory != 0 && h.window != 0 {
			h.user = r.text(MaxOwner, "user name")
		}
		all := r.onceRuns(m.format)
		h.last, h.good = all.last, all.good
		if m.format >= formatOnceJobs && h.window != 0 {
			h.unnamed = r.onceRuns(m.format)
			for range r.count(maxOnceJobs, leastOnceJob, "job names") {
				h.jobs = append(h.jobs, onceJob{r.text(MaxName, "job name"), r.onceRuns(m.format)})
			}
		}
		h.established = m.format >= FormatQueues && h.last != nil && r.bool()
		if m.format >= formatPeriods && h.last != nil {
			h.periods = periods{present: r.millis(), previous: r.millis(), age: r.millis()}
		}
		if m.format >= FormatResults && h.last != nil {
			h.excused = Millis(r.upTo(uint64(untilNextRun), "time"))
		}
		for range r.count(MaxRuns, leastRun, "runs") {
			h.runs = append(h.runs, r.run(m.format))
		}
		if h.name <= last {
			r.object("the history of %s is out of order", brief(h.name))
			continue
		}
		last = h.name
		if r.keeps() {
			m.histories.put(h)
		} else {
			r.readback().dropped.addHistory(&h)
		}
	}
}

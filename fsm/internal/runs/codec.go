package runs

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/share"
)

// Lower bounds for the size of an encoded run, history and job, in bytes.
const (
	leastRun     = 9
	leastHistory = 6
	leastOnceJob = 3
)

// encoder writes histories in a format. Schedules have users only if the table has shares.
type encoder struct {
	format    uint64
	hasShares bool
}

func (s encoder) appendRun(b []byte, run *schema.Run) []byte {
	b = wire.AppendString(wire.AppendID(wire.AppendString(schema.AppendStart(b, run.Start), run.Owner), run.ID), run.Host)
	b = wire.AppendUvarints(b, uint64(run.Fence), uint64(run.Took), uint64(run.Cause), uint64(run.Exit))
	if s.format >= schema.FormatQueues {
		b = wire.AppendString(b, run.By)
	}
	if s.format >= schema.FormatResults {
		b = wire.AppendFields(wire.AppendString(b, run.User), run.Job, (*schema.Job).Fields)
	}
	if s.format >= schema.FormatContinuations {
		b = wire.AppendBool(b, run.Begun)
	}
	if s.format >= schema.FormatPrecedence && run.Begun {
		b = wire.AppendUvarints(b, run.Checkpoint)
	}
	if s.format >= schema.FormatOnceJobs && run.Once {
		b = wire.AppendString(b, run.JobName)
	}
	if s.format >= schema.FormatOnceResults && run.Once {
		b = wire.AppendBool(b, run.Described)
	}
	if run.Described {
		b = wire.AppendBool(wire.AppendUvarints(wire.AppendString(b, run.Program), run.Digest), run.Repaired)
	}
	return b
}

func (s encoder) appendOnceRuns(b []byte, o onceRuns) []byte {
	for _, run := range [...]*schema.Run{o.last, o.good} {
		b = wire.AppendBool(b, run != nil)
		if run != nil {
			b = s.appendRun(b, run)
		}
	}
	return b
}

func readOnceRuns(r *wire.Reader, format uint64) (o onceRuns) {
	for _, run := range [...]**schema.Run{&o.last, &o.good} {
		present := r.Bool()
		if present {
			*run = schema.ReadRun(r, format)
		}
	}
	return o
}

// Write encodes the histories of a snapshot, sorted by name. For memory, see [schema.SetMemory].
func Write(w *wire.ChunkWriter, list []*History, format uint64, memory int64) {
	sorted := slices.SortedFunc(slices.Values(list), func(a, b *History) int { return cmp.Compare(a.Lock, b.Lock) })
	wire.WriteList(w, sorted, encoder{format, memory != 0}.appendHistory)
}

func (s encoder) appendHistory(b []byte, h *History) []byte {
	b = binary.AppendUvarint(wire.AppendString(b, h.Lock), uint64(h.window))
	if s.hasShares && h.window != 0 {
		b = wire.AppendString(b, h.User)
	}
	b = s.appendOnceRuns(b, onceRuns{h.last, h.good})
	if s.format >= schema.FormatOnceJobs && h.window != 0 {
		b = binary.AppendUvarint(s.appendOnceRuns(b, h.unnamed), uint64(len(h.jobs)))
		for _, j := range h.jobs {
			b = s.appendOnceRuns(wire.AppendString(b, j.name), j.onceRuns)
		}
	}
	if s.format >= schema.FormatQueues && h.last != nil {
		b = wire.AppendBool(b, h.established)
	}
	if s.format >= schema.FormatPeriods && h.last != nil {
		b = wire.AppendUvarints(b, h.periods.present, h.periods.previous, h.periods.age)
	}
	if s.format >= schema.FormatResults && h.last != nil {
		b = wire.AppendUvarints(b, h.excused)
	}
	b = binary.AppendUvarint(b, uint64(len(h.Runs)))
	for _, run := range h.Runs {
		b = s.appendRun(b, run)
	}
	return b
}

// Read decodes the histories of a snapshot. If the reader builds no table, it passes each history to drop instead.
func (hs *Book) Read(r *wire.Reader, format uint64, memory int64, drop func(*History)) {
	if format < schema.FormatRuns {
		return
	}
	last := ""
	for range r.Count(schema.MaxHistories+share.MaxSchedules, leastHistory, "histories") {
		h := History{Lock: r.String(schema.MaxName, "lock name"), window: schema.ReadMillis(r)}
		if memory != 0 && h.window != 0 {
			h.User = r.Text(schema.MaxOwner, "user name")
		}
		all := readOnceRuns(r, format)
		h.last, h.good = all.last, all.good
		if format >= schema.FormatOnceJobs && h.window != 0 {
			h.unnamed = readOnceRuns(r, format)
			for range r.Count(schema.MaxOnceJobs, leastOnceJob, "job names") {
				h.jobs = append(h.jobs, onceJob{r.Text(schema.MaxName, "job name"), readOnceRuns(r, format)})
			}
		}
		h.established = format >= schema.FormatQueues && h.last != nil && r.Bool()
		if format >= schema.FormatPeriods && h.last != nil {
			h.periods = periods{present: schema.ReadMillis(r), previous: schema.ReadMillis(r), age: schema.ReadMillis(r)}
		}
		if format >= schema.FormatResults && h.last != nil {
			h.excused = schema.Millis(r.UpTo(uint64(schema.UntilNextRun), "time"))
		}
		for range r.Count(schema.MaxRuns, leastRun, "runs") {
			h.Runs = append(h.Runs, schema.ReadRun(r, format))
		}
		if h.Lock <= last {
			r.Object("the history of %s is out of order", wire.Brief(h.Lock))
			continue
		}
		last = h.Lock
		if r.Keeps() {
			hs.put(h)
		} else {
			drop(&h)
		}
	}
}

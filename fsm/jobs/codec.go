package jobs

import (
	"math"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// Lower bounds for the size of an encoded result, mute and earlier failure, in bytes.
const (
	leastResult = 20
	leastMute   = 5

	leastOpenFailure = 16
)

func (r *Run) fields(f *wire.Fields) {
	wire.NumberField(f, &r.Fence)
	f.Text(&r.Owner, schema.MaxOwner, "owner")
	f.Text(&r.Host, schema.MaxHost, "host name")
	f.Text(&r.By, schema.MaxOwner, "user name")
	wire.NumberField(f, &r.Ended)
	wire.NumberField(f, &r.Waited)
	wire.NumberField(f, &r.Took)
	wire.BoundedField(f, &r.Cause, schema.LastCause, "cause")
	schema.ExitField(f, &r.Exit)
	r.Job.Fields(f)
	f.Flag(&r.Pooled)
}

func (r *Run) callFields(f *wire.Fields) {
	r.Call.Fields(f)
	f.Text(&r.Program, schema.MaxProgram, "command")
	f.Text(&r.Reason, schema.MaxHoldReason, "reason")
	wire.NumberField(f, &r.called)
	wire.NumberField(f, &r.request)
}

func (r *Run) sameJobFields(f *wire.Fields) {
	f.Flag(&r.implied)
	wire.NumberField(f, &r.steadyCall)
	wire.NumberField(f, &r.steadyEnd)
}

func (j *Result) fields(f *wire.Fields) {
	f.String(&j.Lock, schema.MaxName, "lock name")
	f.Text(&j.User, schema.MaxOwner, "user name")
	f.Text(&j.Program, schema.MaxProgram, "command")
	wire.NumberField(f, &j.Digest)
	for _, run := range [...]**Run{&j.Last, &j.Success, &j.Failure} {
		optionalRunField(f, run)
	}
	wire.NumberField(f, &j.Failures)
	wire.NumberField(f, &j.Since)
	wire.NumberField(f, &j.served)
	f.Flag(&j.Repeated)
	f.Flag(&j.Expected)
	f.Flag(&j.Retired)
	f.Flag(&j.once)
}

func optionalRunField(f *wire.Fields, run **Run) {
	present := *run != nil
	f.Flag(&present)
	if present && f.Reads {
		*run = new(Run)
	}
	if present {
		(*run).fields(f)
	}
}

// callFields is fields from FormatCalls on.
func (j *Result) callFields(f *wire.Fields) {
	j.fields(f)
	f.Text(&j.Name, schema.MaxName, "job name")
	wire.NumberField(f, &j.Call)
	wire.NumberField(f, &j.Request)
	optionalRunField(f, &j.previous)
	for _, r := range [...]*Run{j.Last, j.Success, j.Failure, j.previous} {
		if r != nil {
			r.callFields(f)
		}
	}
}

// sameJobFields is fields from FormatSameJob on.
func (j *Result) sameJobFields(f *wire.Fields) {
	j.callFields(f)
	for _, r := range [...]*Run{j.Last, j.Success, j.Failure, j.previous} {
		if r != nil {
			r.sameJobFields(f)
		}
	}
}

// deathFields is fields from FormatDeaths on.
func (j *Result) deathFields(f *wire.Fields) {
	j.sameJobFields(f)
	for _, r := range [...]*Run{j.Last, j.Success, j.Failure, j.previous} {
		if r != nil {
			f.Flag(&r.strict)
		}
	}
}

// ledgerFields is fields from FormatLedger on.
func (j *Result) ledgerFields(f *wire.Fields) {
	j.deathFields(f)
	for _, r := range [...]*Run{j.Last, j.Failure} {
		if r != nil {
			f.Flag(&r.spare)
		}
	}
	l := j.entries()
	wire.ListField(f, &l.open, MaxOpenFailures, leastOpenFailure, "open failures", func(v *openFailure) { v.fields(f) })
	wire.ListField(f, &l.closed, maxClosedRequests, 1, "closed failures", func(v *uint64) { wire.NumberField(f, v) })
	if f.Reads {
		j.setEntries(l)
	}
}

func (v *openFailure) fields(f *wire.Fields) {
	if f.Reads {
		v.last = new(Run)
	}
	v.last.fields(f)
	v.last.callFields(f)
	v.last.sameJobFields(f)
	f.Flag(&v.last.strict)
	f.Flag(&v.last.spare)
	wire.NumberField(f, &v.count)
	wire.NumberField(f, &v.since)
	wire.NumberField(f, &v.fence)
	wire.NumberField(f, &v.called)
	f.Flag(&v.needsSuccess)
	f.Flag(&v.spare)
}

// agreesWithLedger reports whether the ledger has all of the open failures, or none.
func (j *Result) agreesWithLedger() bool {
	left := j.Failures
	for _, f := range j.entries().open {
		if f.count == 0 || f.count > left {
			return false
		}
		left -= f.count
	}
	return left == 0 || left == j.Failures
}

// callListFields is listFields from FormatCalls on.
func (rs *Book) callListFields(f *wire.Fields) {
	rs.listFields(f)
	for i := range rs.mutes {
		f.Text(&rs.mutes[i].Job, schema.MaxName, "job name")
	}
}

// sameJobListFields is listFields from FormatSameJob on.
func (rs *Book) sameJobListFields(f *wire.Fields) {
	rs.callListFields(f)
	for i := range rs.forgotten {
		wire.NumberField(f, &rs.forgotten[i].Unnamed)
	}
}

// resultFields returns the two lists of fields that a format has.
func resultFields(format uint64) (lists func(*Book, *wire.Fields), result func(*Result, *wire.Fields)) {
	if format < schema.FormatCalls {
		return (*Book).listFields, (*Result).fields
	}
	if format < schema.FormatSameJob {
		return (*Book).callListFields, (*Result).callFields
	}
	if format < schema.FormatDeaths {
		return (*Book).sameJobListFields, (*Result).sameJobFields
	}
	if format < schema.FormatLedger {
		return (*Book).sameJobListFields, (*Result).deathFields
	}
	if format < schema.FormatProven {
		return (*Book).sameJobListFields, (*Result).ledgerFields
	}
	return (*Book).sameJobListFields, (*Result).provenFields
}

// listFields has the time of the handover, and the two short lists. The results of the jobs follow them.
func (rs *Book) listFields(f *wire.Fields) {
	wire.NumberField(f, &rs.handover)
	wire.ListField(f, &rs.forgotten, maxForgotten+1, 3, "forgotten failures", func(v *Forgotten) {
		f.Text(&v.User, schema.MaxOwner, "user name")
		f.String(&v.Prefix, schema.MaxName, "prefix")
		wire.NumberField(f, &v.Failures)
	})
	wire.ListField(f, &rs.mutes, schema.MaxMutes, leastMute, "silenced jobs", func(v *Mute) {
		v.Selection.Fields(f)
		f.Text(&v.By, schema.MaxOwner, "user name")
		wire.NumberField(f, &v.Until)
	})
}

// Saved has the results at one moment, for a snapshot.
type Saved struct {
	Results   []*Result // in no order
	Mutes     []Mute
	forgotten []Forgotten
	handover  schema.Millis
}

// Save returns the results as they are now.
func (rs *Book) Save() Saved {
	return Saved{Results: rs.All(), Mutes: rs.mutes, forgotten: rs.forgotten, handover: rs.handover}
}

// Write encodes the results for a snapshot.
func (s *Saved) Write(w *wire.ChunkWriter, format uint64) {
	if format < schema.FormatResults {
		return
	}
	lists, result := resultFields(format)
	w.Buffer = wire.AppendFields(w.Buffer, Book{handover: s.handover, forgotten: s.forgotten, mutes: s.Mutes}, lists)
	sorted := slices.SortedFunc(slices.Values(s.Results), func(a, b *Result) int { return a.Compare(b.JobID) })
	wire.WriteList(w, sorted, func(b []byte, j *Result) []byte { return wire.AppendFields(b, *j, result) })
}

// Read decodes the results of a snapshot. If the reader builds no table, it passes each result to drop instead.
func (rs *Book) Read(r *wire.Reader, format uint64, drop func(*Result)) {
	if format < schema.FormatResults {
		return
	}
	lists, result := resultFields(format)
	*rs = wire.ReadFields(r, lists)
	var last schema.JobID
	for range r.Count(math.MaxInt32, leastResult, "results of jobs") {
		j := wire.ReadFields(r, result)
		isOpen := j.Failure != nil
		worthKeeping := isOpen || j.IsSummary()
		consistent := j.Last != nil && isOpen == (j.Failures > 0) && worthKeeping && j.agreesWithLedger()
		if !consistent || schema.CheckName(j.Lock) != nil || j.Compare(last) <= 0 {
			r.Object("the result of a job of %s is invalid, or out of order", wire.Brief(j.Lock))
			continue
		}
		last = j.JobID
		if r.Keeps() {
			rs.put(j)
		} else {
			drop(&j)
		}
	}
}

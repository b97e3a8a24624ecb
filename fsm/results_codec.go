package fsm

import (
	"math"
	"slices"
)

// Lower bounds for the size of an encoded result, mute and earlier failure, in bytes.
const (
	leastResult = 20
	leastMute   = 5

	leastOpenFailure = 16
)

func (r *JobRun) fields(f *fields) {
	numberField(f, &r.Fence)
	f.text(&r.Owner, MaxOwner, "owner")
	f.text(&r.Host, MaxHost, "host name")
	f.text(&r.By, MaxOwner, "user name")
	numberField(f, &r.Ended)
	numberField(f, &r.Waited)
	numberField(f, &r.Took)
	boundedField(f, &r.Cause, lastCause, "cause")
	f.exit(&r.Exit)
	r.Job.fields(f)
	f.flag(&r.Pooled)
}

func (r *JobRun) callFields(f *fields) {
	r.Call.fields(f)
	f.text(&r.Program, MaxProgram, "command")
	f.text(&r.Reason, MaxHoldReason, "reason")
	numberField(f, &r.called)
	numberField(f, &r.request)
}

func (r *JobRun) sameJobFields(f *fields) {
	f.flag(&r.implied)
	numberField(f, &r.steadyCall)
	numberField(f, &r.steadyEnd)
}

func (j *JobResult) fields(f *fields) {
	f.string(&j.Lock, MaxName, "lock name")
	f.text(&j.User, MaxOwner, "user name")
	f.text(&j.Program, MaxProgram, "command")
	numberField(f, &j.Digest)
	for _, run := range [...]**JobRun{&j.Last, &j.Success, &j.Failure} {
		f.optionalRun(run)
	}
	numberField(f, &j.Failures)
	numberField(f, &j.Since)
	numberField(f, &j.served)
	f.flag(&j.Repeated)
	f.flag(&j.Expected)
	f.flag(&j.Retired)
	f.flag(&j.once)
}

func (f *fields) exit(v *Exit) {
	field(f, v, func(b []byte, e Exit) []byte { return appendUvarints(b, uint64(e)) }, (*reader).exit)
}

func (f *fields) optionalRun(run **JobRun) {
	present := *run != nil
	f.flag(&present)
	if present && f.reads {
		*run = new(JobRun)
	}
	if present {
		(*run).fields(f)
	}
}

// callFields is fields from FormatCalls on.
func (j *JobResult) callFields(f *fields) {
	j.fields(f)
	f.text(&j.Name, MaxName, "job name")
	numberField(f, &j.Call)
	numberField(f, &j.Request)
	f.optionalRun(&j.previous)
	for _, r := range [...]*JobRun{j.Last, j.Success, j.Failure, j.previous} {
		if r != nil {
			r.callFields(f)
		}
	}
}

// sameJobFields is fields from formatSameJob on.
func (j *JobResult) sameJobFields(f *fields) {
	j.callFields(f)
	for _, r := range [...]*JobRun{j.Last, j.Success, j.Failure, j.previous} {
		if r != nil {
			r.sameJobFields(f)
		}
	}
}

// deathFields is fields from FormatDeaths on.
func (j *JobResult) deathFields(f *fields) {
	j.sameJobFields(f)
	for _, r := range [...]*JobRun{j.Last, j.Success, j.Failure, j.previous} {
		if r != nil {
			f.flag(&r.strict)
		}
	}
}

// ledgerFields is fields from formatLedger on.
func (j *JobResult) ledgerFields(f *fields) {
	j.deathFields(f)
	for _, r := range [...]*JobRun{j.Last, j.Failure} {
		if r != nil {
			f.flag(&r.spare)
		}
	}
	l := j.entries()
	listField(f, &l.open, maxOpenFailures, leastOpenFailure, "open failures", func(v *openFailure) { v.fields(f) })
	listField(f, &l.closed, maxClosedRequests, 1, "closed failures", func(v *uint64) { numberField(f, v) })
	if f.reads {
		j.setEntries(l)
	}
}

func (v *openFailure) fields(f *fields) {
	if f.reads {
		v.last = new(JobRun)
	}
	v.last.fields(f)
	v.last.callFields(f)
	v.last.sameJobFields(f)
	f.flag(&v.last.strict)
	f.flag(&v.last.spare)
	numberField(f, &v.count)
	numberField(f, &v.since)
	numberField(f, &v.fence)
	numberField(f, &v.called)
	f.flag(&v.needsSuccess)
	f.flag(&v.spare)
}

// agreesWithLedger reports whether the ledger has all of the open failures, or none.
func (j *JobResult) agreesWithLedger() bool {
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
func (rs *results) callListFields(f *fields) {
	rs.listFields(f)
	for i := range rs.mutes {
		f.text(&rs.mutes[i].Job, MaxName, "job name")
	}
}

// sameJobListFields is listFields from formatSameJob on.
func (rs *results) sameJobListFields(f *fields) {
	rs.callListFields(f)
	for i := range rs.forgotten {
		numberField(f, &rs.forgotten[i].Unnamed)
	}
}

// resultFields returns the two lists of fields that a format has.
func resultFields(format uint64) (lists func(*results, *fields), result func(*JobResult, *fields)) {
	if format < FormatCalls {
		return (*results).listFields, (*JobResult).fields
	}
	if format < formatSameJob {
		return (*results).callListFields, (*JobResult).callFields
	}
	if format < FormatDeaths {
		return (*results).sameJobListFields, (*JobResult).sameJobFields
	}
	if format < formatLedger {
		return (*results).sameJobListFields, (*JobResult).deathFields
	}
	if format < formatProven {
		return (*results).sameJobListFields, (*JobResult).ledgerFields
	}
	return (*results).sameJobListFields, (*JobResult).provenFields
}

// listFields has the time of the handover, and the two short lists. The results of the jobs follow them.
func (rs *results) listFields(f *fields) {
	numberField(f, &rs.handover)
	listField(f, &rs.forgotten, maxForgotten+1, 3, "forgotten failures", func(v *Forgotten) {
		f.text(&v.User, MaxOwner, "user name")
		f.string(&v.Prefix, MaxName, "prefix")
		numberField(f, &v.Failures)
	})
	listField(f, &rs.mutes, maxMutes, leastMute, "silenced jobs", func(v *Mute) {
		v.Selection.fields(f)
		f.text(&v.By, MaxOwner, "user name")
		numberField(f, &v.Until)
	})
}

func (s *Snapshot) writeResults(w *chunkWriter) {
	if s.format < FormatResults {
		return
	}
	lists, result := resultFields(s.format)
	w.b = appendFields(w.b, results{handover: s.handover, forgotten: s.forgotten, mutes: s.mutes}, lists)
	sorted := slices.SortedFunc(slices.Values(s.results), func(a, b *JobResult) int { return a.Compare(b.JobID) })
	writeList(w, sorted, func(b []byte, j *JobResult) []byte { return appendFields(b, *j, result) })
}

func (r *reader) results(m *Machine) {
	if m.format < FormatResults {
		return
	}
	lists, result := resultFields(m.format)
	m.results = readFields(r, lists)
	var last JobID
	for range r.count(math.MaxInt32, leastResult, "results of jobs") {
		j := readFields(r, result)
		isOpen := j.Failure != nil
		worthKeeping := isOpen || j.isSummary()
		consistent := j.Last != nil && isOpen == (j.Failures > 0) && worthKeeping && j.agreesWithLedger()
		if !consistent || checkName(j.Lock) != nil || j.Compare(last) <= 0 {
			r.object("the result of a job of %s is invalid, or out of order", brief(j.Lock))
			continue
		}
		last = j.JobID
		if r.keeps() {
			m.results.put(j)
		} else {
			r.readback().dropped.addResult(&j)
		}
	}
}

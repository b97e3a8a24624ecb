package fsm

import (
	"cmp"
	"errors"
)

// Before FormatResults, only the servers' history knew all open failures. When that format begins, the table opens
// those that it remembers itself, and the leader hands over the others.

// MaxReopened is the largest number of failures in a [Reopen].
const MaxReopened = 16

const leastEarlierFailure = 16 // the smallest size of an encoded EarlierFailure, in bytes

// anyProgram is the Digest, beside an empty Program, of a failure from before FormatResults, whose job is not known.
const anyProgram = 1

// EarlierFailure is a user's last open failure under a lock, from before FormatResults.
type EarlierFailure struct {
	Lock, User string
	Run        EarlierRun
}

// EarlierRun has the fields that [FormatResults] stored for a run of a job.
type EarlierRun struct {
	Fence           Fence
	Owner, Host, By string
	Ended           Millis // Unix time
	Waited, Took    Millis
	Cause           Cause
	Exit            Exit
	Job             Job
	Pooled          bool
}

func (r EarlierRun) jobRun() JobRun {
	return JobRun{
		Fence: r.Fence, Owner: r.Owner, Host: r.Host, By: r.By, Ended: r.Ended, Waited: r.Waited, Took: r.Took,
		Cause: r.Cause, Exit: r.Exit, Job: r.Job, Pooled: r.Pooled,
	}
}

// Reopen hands over failures from the history. It does nothing once [Machine.HandoverTime] is 0, so a new leader may
// repeat it. It needs [FormatResults].
type Reopen struct {
	Failures []EarlierFailure
	Last     bool // no more will follow
}

func (Reopen) kind() byte { return kindReopen }

func (c *Reopen) fields(f *fields) {
	listField(f, &c.Failures, MaxReopened, leastEarlierFailure, "failures", func(v *EarlierFailure) {
		f.string(&v.Lock, MaxName, "lock name")
		f.text(&v.User, MaxOwner, "user name")
		v.Run.fields(f)
	})
	f.flag(&c.Last)
}

func (c Reopen) validate() (err error) {
	if len(c.Failures) > MaxReopened {
		return errors.New("too many failures")
	}
	for _, v := range c.Failures {
		err = cmp.Or(err, checkName(v.Lock), checkText("user name", v.User, MaxOwner), checkText("owner", v.Run.Owner, MaxOwner),
			checkText("host name", v.Run.Host, MaxHost), checkText("user name", v.Run.By, MaxOwner))
		if v.Run.Cause > lastCause || v.Run.Exit > lastAccepted {
			return errors.New("a failure has an unknown cause or status")
		}
	}
	return err
}

// HandoverTime returns the Unix time at which FormatResults began, for as long as the table may lack open failures
// of the runs that had ended by then. Otherwise it returns 0.
func (m *Machine) HandoverTime() Millis { return m.results.handover }

// beginResults opens a failure for each lock whose last run has failed. A backup has no history, so this is all that it keeps.
func (m *Machine) beginResults() {
	if m.fence != 0 { // a new cluster has nothing to hand over
		m.results.handover = m.unix
	}
	for _, h := range m.histories.unsorted() {
		if len(h.runs) == 0 {
			continue
		}
		r := h.runs[len(h.runs)-1]
		run := EarlierRun{Fence: r.Fence, Owner: r.Owner, Host: r.Host, By: r.By, Ended: r.At.Unix + r.Took, Took: r.Took, Cause: r.Cause, Exit: r.Exit}
		if new(run.jobRun()).opens() {
			m.results.openEarlier(EarlierFailure{h.name, r.UserName(), run})
		}
	}
	m.trimResults()
}

func (m *Machine) reopen(c Reopen) Result {
	if m.results.handover == 0 {
		return Result{}
	}
	for _, v := range c.Failures {
		m.results.openEarlier(v)
	}
	m.trimResults()
	if c.Last {
		m.results.handover = 0
	}
	return Result{}
}

func (rs *results) openEarlier(v EarlierFailure) {
	id := JobID{Lock: v.Lock, User: v.User, Digest: anyProgram}
	if rs.get(id).Failure == nil {
		run := v.Run.jobRun()
		rs.put(JobResult{JobID: id, Last: &run, Failure: &run, Failures: 1, Since: v.Run.Ended})
	}
}

func (r *EarlierRun) fields(f *fields) {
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

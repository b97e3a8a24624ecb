package fsm

import (
	"cmp"
	"slices"
)

// FormatResults is the first format with [Job], [JobResult], [ExitSaved], [GiveUp] and [Dismiss].
const FormatResults = 9

// Job has the facts that a client states about its work. They are dropped below [FormatResults].
type Job struct {
	Reports  bool   `json:",omitempty"` // the client will report a status, so a run without one has failed
	Resumes  bool   `json:",omitempty"` // the work is saved when it gives way, and goes on from its checkpoint
	Attended bool   `json:",omitempty"` // the client's user watches it on a terminal
	Digest   uint64 `json:",omitempty"` // of the whole command line; it tells apart the jobs of a pool, and those with Resumes
}

func (j *Job) tagged(t *tags) {
	t.flag(96, &j.Reports)
	t.flag(97, &j.Resumes)
	t.flag(98, &j.Attended)
	t.number(99, &j.Digest)
}

func (j *Job) fields(f *fields) {
	f.flag(&j.Reports)
	f.flag(&j.Resumes)
	f.flag(&j.Attended)
	numberField(f, &j.Digest)
}

// JobID names a result. A named job has a Name. Other runs are summed up by their Program, and one further field
// tells their open failures apart.
type JobID struct {
	Lock, User, Program string
	Digest              uint64 // Job.Digest, for the failures of a run without a [Call] that had only slots or shared locks

	Name    string // Call.Name; Program is then empty, unless the name is implied
	Call    uint64 // Call.Digest, for the failures of a job without a name
	Request uint64 // beside Name or Call, for the failure of one lost waiter: see FailedCall.Lost
}

// isSummary reports whether the result outlasts its open failures.
func (a JobID) isSummary() bool { return a.Digest == 0 && a.Call == 0 && a.Request == 0 }

// summary returns the id of the result that has all but the open failures.
func (a JobID) summary() JobID {
	return JobID{Lock: a.Lock, User: a.User, Program: a.Program, Name: a.Name}
}

// IsRun reports whether a command runs under the hold. A reservation is no run.
func (h *Hold) IsRun() bool {
	d := h.Details()
	hasCommand := h.Run != nil || h.Command != "" || d.Job.Reports
	onlyReserves := d.Reserved && !h.Lingers()
	return hasCommand && !onlyReserves
}

// Jobs returns the jobs for which the hold's run counts, without regard to its [Call].
func (h *Hold) Jobs() []JobID {
	ids, _ := jobsOf(h.Locks, h.ShareOf, JobID{User: h.UserName(), Program: h.Command, Digest: h.Details().Job.Digest})
	return ids
}

// Jobs is like [Hold.Jobs].
func (a *Acquire) Jobs() []JobID {
	ids, _ := jobsOf(a.Locks, a.ShareOf, JobID{User: a.UserName(), Program: a.Command, Digest: a.Job.Digest})
	return ids
}

// jobsOf returns id for each lock that a claim takes whole, because such a lock names the work. If there is none,
// the claim is pooled: it counts for all its locks, and only the digest tells its work from that of others.
func jobsOf(locks []string, shareOf func(string) Share, id JobID) (ids []JobID, pooled bool) {
	whole := slices.DeleteFunc(slices.Clone(locks), func(name string) bool { return shareOf(name).Mode != Exclusive })
	pooled = len(whole) == 0
	if !pooled {
		locks, id.Digest = whole, 0
	}
	for _, id.Lock = range locks {
		ids = append(ids, id)
	}
	return ids, pooled
}

// Undone is like [Extras.Undone], and also knows that a client which reports its status has a run. So has a named job,
// whose plain release would close its earlier deaths.
func (a Acquire) Undone() Exit {
	if a.Job.Reports || a.Call.Name != "" {
		return ExitNotRun
	}
	return a.Extras.Undone()
}

// GiveUp says that the time limit of an Acquire has passed, which is a failure of its job. It ends the waiter with this
// Ask. It has all facts of the job, because the request may have been granted or withdrawn at the last moment: the
// result is then NotHeld, and the failure counts too. GiveUp needs [FormatResults].
type GiveUp struct {
	Ask                        Ask
	Owner, User, Host, Program string
	Locks                      []string // those of [Acquire.Jobs]
	Job                        Job      // its Digest is that of these jobs
	Waited                     Millis
	Once                       bool
	FailedCall                 `json:",omitzero"`
}

// GiveUp returns the command for a request that has reached its time limit.
func (a *Acquire) GiveUp(ask Ask, waited Millis) GiveUp {
	c := GiveUp{Ask: ask, Owner: a.Owner, User: a.UserName(), Host: a.Process.Host, Program: a.Command, Job: a.Job, Waited: waited, Once: a.Once != 0}
	if a.Call.stated() {
		c.FailedCall = FailedCall{Call: a.Call, ID: a.ID, Turn: a.Turn, Window: a.Once, Retry: a.Retry, ImpliedName: a.ImpliedName}
		if a.isSpare() {
			c.Spare, c.Boot = true, a.Process.Boot
		}
	}
	for _, id := range a.Jobs() {
		c.Locks, c.Job.Digest = append(c.Locks, id.Lock), id.Digest
	}
	return c
}

func (c GiveUp) kind() byte {
	if c.Spare {
		return kindGiveUpSpare
	}
	if c.ImpliedName {
		return kindGiveUpImplied
	}
	if c.FailedCall != (FailedCall{}) {
		return kindGiveUpCall
	}
	return kindGiveUp
}

func (c *GiveUp) fields(f *fields) {
	numberField(f, &c.Ask.Node)
	numberField(f, &c.Ask.Seq)
	f.text(&c.Owner, MaxOwner, "owner")
	f.text(&c.User, MaxOwner, "user name")
	f.text(&c.Host, MaxHost, "host name")
	f.text(&c.Program, MaxProgram, "command")
	f.names(&c.Locks)
	c.Job.fields(f)
	numberField(f, &c.Waited)
	f.flag(&c.Once)
}

func (c GiveUp) validate() error {
	return cmp.Or(checkNames(c.Locks), checkText("owner", c.Owner, MaxOwner), checkText("user name", c.User, MaxOwner),
		checkText("host name", c.Host, MaxHost), checkText("command", c.Program, MaxProgram))
}

func (m *Machine) giveUp(c GiveUp) Result {
	if m.format < FormatResults {
		return Result{}
	}
	result := Result{Code: NotHeld}
	cl := m.asks.get(c.Ask)
	if cl != nil && cl.wait != nil {
		result, c.Waited = Result{}, cl.wait.Waited(m.ago(0))
		m.endWait(cl, EventWithdrawn, CauseUndelivered)
		m.events[len(m.events)-1].GaveUp = true
	}
	run := &JobRun{Owner: c.Owner, Host: c.Host, Ended: m.unix, Waited: c.Waited, Cause: CauseUndelivered, Job: c.Job}
	for _, lock := range c.Locks {
		m.noteResult(JobID{Lock: lock, User: c.User, Program: c.Program, Digest: c.Job.Digest}, run, c.Once)
	}
	m.trimResults()
	m.grantWaiters()
	return result
}

// withoutResults drops the fields that need FormatResults.
func withoutResults(c Command) Command {
	switch v := c.(type) {
	case Acquire:
		v.Job = Job{}
		return v
	case Output:
		v.User = ""
		return v
	case Release:
		if v.Exit == ExitSaved {
			v.Exit = ExitUnknown
		}
		return v
	}
	return c
}

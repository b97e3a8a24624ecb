package schema

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/fsm/internal/wire"
)

// This file says what a job is and how it has ended, and has the commands that open or close its failures. A call is one
// start of a client. Package jobs has the rules.

// FormatCalls is the first format with [Call], [Accepted] and Selection.Job.
const FormatCalls = 10

// FormatSameJob is the first format with Acquire.ImpliedName, in which guests count for the alternatives of their
// parents, and in which results withstand a step of the leader's clock.
const FormatSameJob = 11

// Call says which work a request is for. It is dropped below [FormatCalls]. A client that states no Call gets the
// rules of [FormatResults]. Every running job has its own Call, so the size of this type counts.
type Call struct {
	Name   string `json:",omitempty"` // of the job, at most MaxName bytes; may be empty
	Digest uint64 `json:",omitempty"` // of the locks, the host, the directory and the words; 0 only in the zero value

	// Former is the CRC-32 of another Command that an earlier client may have stated for the same words.
	Former uint32 `json:",omitempty"`

	// Age is the time in milliseconds from the beginning of the call to its request. In a hold, it reaches to the
	// grant. The largest value stands for all longer times.
	Age uint32 `json:",omitempty"`
}

// Stated reports whether the request has described its call.
func (c *Call) Stated() bool { return c.Digest != 0 }

func (c *Call) growOlder(by Millis) { c.Age = uint32(min(Millis(c.Age)+by, math.MaxUint32)) }

func (c *Call) tagged(t *tags) {
	if !t.reads && *c == (Call{}) { // every request passes here several times
		return
	}
	t.text(160, &c.Name, MaxName)
	t.number(161, &c.Digest)
	t.smallNumber(162, &c.Former)
	t.smallNumber(163, &c.Age)
}

// Fields lists the stored fields.
func (c *Call) Fields(f *wire.Fields) {
	f.Text(&c.Name, MaxName, "job name")
	wire.NumberField(f, &c.Digest)
	wire.BoundedField(f, &c.Former, math.MaxUint32, "former command")
	wire.BoundedField(f, &c.Age, math.MaxUint32, "age of a call")
}

func (c *Call) validate() error {
	switch {
	case *c == Call{}:
		return nil
	case !c.Stated():
		return errors.New("a job needs the digest of its call")
	}
	return wire.CheckText("job name", c.Name, MaxName)
}

// withoutCalls drops the fields that need FormatCalls, if the command can do without them.
func withoutCalls(c Command) Command {
	switch v := c.(type) {
	case Acquire:
		if v.Call.Stated() {
			v.Call = Call{}
			return v
		}
	case Release:
		if v.Exit.Accepted() {
			status, _ := v.Exit.Status()
			v.Exit = Exited(status)
			return v
		}
	case GiveUp:
		if !v.Lost && v.Exit != ExitNotRun {
			v.FailedCall = FailedCall{}
			return v
		}
	}
	return c
}

const (
	// MaxMute is the largest value of Dismiss.For.
	MaxMute = Millis(366 * 24 * 3_600_000)

	// MaxMutes limits the mutes of the table.
	MaxMutes = 1024

	// UntilNextRun excuses a schedule until it runs again.
	UntilNextRun = Millis(math.MaxInt64)
)

// Selection chooses jobs by their locks, their user and their name.
type Selection struct {
	Lock   string
	Prefix bool   // Lock is the beginning of the names, and may be empty
	User   string // empty for all users
	Job    string `json:",omitempty"` // only the job with this name; needs [FormatCalls]
}

// Fields lists the stored fields, except Job.
func (s *Selection) Fields(f *wire.Fields) {
	f.Text(&s.Lock, MaxName, "lock name")
	f.Flag(&s.Prefix)
	f.Text(&s.User, MaxOwner, "user name")
}

// HasLock reports whether the selection covers a lock.
func (s Selection) HasLock(name string) bool {
	return name == s.Lock || s.Prefix && strings.HasPrefix(name, s.Lock)
}

// Has reports whether the selection includes jobs of a user under a lock.
func (s Selection) Has(lock, user string) bool {
	return s.HasLock(lock) && (s.User == "" || s.User == user)
}

// HasName reports whether Job admits a job with this name, which may be empty.
func (s Selection) HasName(name string) bool { return s.Job == "" || s.Job == name }

// Dismiss closes the open failures of the selected jobs, and excuses their overdue schedules until they run again.
// It ends the mutes within its selection, and with For it begins a new one. Result.Place is the number of locks whose
// jobs have changed, and Result.Locks has their first names. Result.Owner is a user outside the selection who has
// trouble under such a lock. Dismiss needs [FormatResults].
type Dismiss struct {
	Selection
	By      string
	For     Millis
	Retired bool // the jobs will not run again, so nobody expects their successes

	// Stated says that the caller has not proven its user. The table then refuses a selection with a run of a proven user.
	// It is dropped below format 15.
	Stated bool `json:",omitempty"`

	// Failures narrows the selection, which must be one lock, to these open failures: see jobs.Result.FailureID.
	// The command then ends no mute, and excuses only the schedule of such a job. If one of the failures is not open,
	// the table refuses the command. Failures needs [FormatFailureIDs].
	Failures []uint64 `json:",omitempty"`
}

// FormatFailureIDs is the first format with Dismiss.Failures.
const FormatFailureIDs = 17

// MaxDismissed bounds Dismiss.Failures.
const MaxDismissed = 50

func (c Dismiss) kind() byte {
	if len(c.Failures) > 0 {
		return kindDismissFailures
	}
	if c.Stated {
		return kindDismissStated
	}
	if c.Job != "" {
		return kindDismissJob
	}
	return kindDismiss
}

func (c *Dismiss) jobFields(f *wire.Fields) {
	c.fields(f)
	f.Text(&c.Job, MaxName, "job name")
	if f.Reads && c.Job == "" {
		f.Reader.Fail("an empty job name")
	}
}

func (c *Dismiss) statedFields(f *wire.Fields) {
	c.fields(f)
	f.Text(&c.Job, MaxName, "job name")
	f.ByKind(kindDismissStated, &c.Stated)
}

func (c *Dismiss) failureFields(f *wire.Fields) {
	c.fields(f)
	f.Text(&c.Job, MaxName, "job name")
	f.Flag(&c.Stated)
	wire.ListField(f, &c.Failures, MaxDismissed, 1, "failures", func(id *uint64) { wire.NumberField(f, id) })
	if f.Reads && len(c.Failures) == 0 {
		f.Reader.Fail("an empty list of failures")
	}
}

func (c *Dismiss) fields(f *wire.Fields) {
	c.Selection.Fields(f)
	f.Text(&c.By, MaxOwner, "user name")
	wire.NumberField(f, &c.For)
	f.Flag(&c.Retired)
}

func (c Dismiss) validate() error {
	goesBeyondFailures := c.Prefix || c.For != 0 || c.Retired
	switch {
	case c.Lock == "" && !c.Prefix:
		return errors.New("give the name of a lock, or a prefix")
	case c.For > MaxMute:
		return errors.New("jobs can be silenced for at most 366 days")
	case len(c.Failures) > MaxDismissed:
		return fmt.Errorf("at most %d failures can be listed", MaxDismissed)
	case len(c.Failures) > 0 && goesBeyondFailures:
		return errors.New("a list of failures needs the name of one lock, and can neither silence nor retire jobs")
	}
	return cmp.Or(wire.CheckText("lock name", c.Lock, MaxName), wire.CheckText("user name", c.User, MaxOwner), wire.CheckText("user name", c.By, MaxOwner),
		wire.CheckText("job name", c.Job, MaxName))
}

// Before FormatResults, only the servers' history knew all open failures. When that format begins, the table opens
// those that it remembers itself, and the leader hands over the others.

// MaxReopened is the largest number of failures in a [Reopen].
const MaxReopened = 16

const leastEarlierFailure = 16 // the smallest size of an encoded EarlierFailure, in bytes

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

// Reopen hands over failures from the history. It does nothing once fsm.View.HandoverTime is 0, so a new leader may
// repeat it. It needs [FormatResults].
type Reopen struct {
	Failures []EarlierFailure
	Last     bool // no more will follow
}

func (Reopen) kind() byte { return kindReopen }

func (c *Reopen) fields(f *wire.Fields) {
	wire.ListField(f, &c.Failures, MaxReopened, leastEarlierFailure, "failures", func(v *EarlierFailure) {
		f.String(&v.Lock, MaxName, "lock name")
		f.Text(&v.User, MaxOwner, "user name")
		v.Run.fields(f)
	})
	f.Flag(&c.Last)
}

func (c Reopen) validate() (err error) {
	if len(c.Failures) > MaxReopened {
		return errors.New("too many failures")
	}
	for _, v := range c.Failures {
		err = cmp.Or(err, CheckName(v.Lock), wire.CheckText("user name", v.User, MaxOwner), wire.CheckText("owner", v.Run.Owner, MaxOwner),
			wire.CheckText("host name", v.Run.Host, MaxHost), wire.CheckText("user name", v.Run.By, MaxOwner))
		if v.Run.Cause > LastCause || v.Run.Exit > lastAccepted {
			return errors.New("a failure has an unknown cause or status")
		}
	}
	return err
}

func (r *EarlierRun) fields(f *wire.Fields) {
	wire.NumberField(f, &r.Fence)
	f.Text(&r.Owner, MaxOwner, "owner")
	f.Text(&r.Host, MaxHost, "host name")
	f.Text(&r.By, MaxOwner, "user name")
	wire.NumberField(f, &r.Ended)
	wire.NumberField(f, &r.Waited)
	wire.NumberField(f, &r.Took)
	wire.BoundedField(f, &r.Cause, LastCause, "cause")
	ExitField(f, &r.Exit)
	r.Job.Fields(f)
	f.Flag(&r.Pooled)
}

// FailedCall is the part of a [GiveUp] that needs [FormatCalls]. With it, a GiveUp can report any call that ends without
// a run. Without a Call, it must be zero.
type FailedCall struct {
	Call Call
	ID   RequestID // a second report for the same request adds no failure
	Turn uint64

	// Exit is ExitUnknown for a wait at its time limit, and [Unstarted] for a call that its client reports.
	// ExitNotRun says that the call was ended on purpose, and only takes back Lost.
	Exit   Exit
	Reason string // at most MaxHoldReason bytes

	// Lost says that the waiter's connection has ended, or that it does not answer. The failure is taken back if the
	// client repeats, releases or reports its request.
	Lost bool

	// A reported call has not failed if these values of Acquire.Once and Acquire.Retry would have skipped it.
	Window Millis
	Retry  bool

	ImpliedName bool `json:",omitempty"` // as in [Acquire]

	// Spare says that the call has only waited to replace a running job. Boot is then that of its Process, and
	// otherwise empty. Both are dropped below format 13.
	Spare bool   `json:",omitempty"`
	Boot  string `json:",omitempty"`
}

func (c *GiveUp) callFields(f *wire.Fields) {
	c.fields(f)
	c.Call.Fields(f)
	f.ID((*[16]byte)(&c.ID))
	wire.NumberField(f, &c.Turn)
	ExitField(f, &c.Exit)
	f.Text(&c.Reason, MaxHoldReason, "reason")
	f.Flag(&c.Lost)
	wire.NumberField(f, &c.Window)
	f.Flag(&c.Retry)
	if f.Reads && !c.Call.Stated() {
		f.Reader.Fail("a failed call without its digest")
	}
}

func (c *GiveUp) impliedFields(f *wire.Fields) {
	c.callFields(f)
	c.ImpliedName = true
}

func (c *GiveUp) spareFields(f *wire.Fields) {
	c.callFields(f)
	f.Flag(&c.ImpliedName)
	f.Text(&c.Boot, MaxHost, "boot id")
	c.Spare = true
}

func (c GiveUp) validateCall() error {
	switch {
	case !c.Call.Stated():
		return errors.New("a failed call needs its digest")
	case len(c.Locks) == 0:
		return errNoLock
	case c.Exit > ExitNotRun && !c.Exit.Unstarted():
		return errors.New("a call without a run cannot have the status of one")
	case c.Boot != "" && !c.Spare:
		return errors.New("only the failed call of a spare has a boot id")
	}
	return cmp.Or(c.validate(), c.Call.validate(), wire.CheckText("reason", c.Reason, MaxHoldReason), wire.CheckText("boot id", c.Boot, MaxHost))
}

// FormatLedger is the first format in which a job with a Call has a ledger, and which has FailedCall.Spare.
const FormatLedger = 13

// FormatResults is the first format with [Job], jobs.Result, [ExitSaved], [GiveUp] and [Dismiss].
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

// Fields lists the stored fields.
func (j *Job) Fields(f *wire.Fields) {
	f.Flag(&j.Reports)
	f.Flag(&j.Resumes)
	f.Flag(&j.Attended)
	wire.NumberField(f, &j.Digest)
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

// IsSummary reports whether the result outlasts its open failures.
func (a JobID) IsSummary() bool { return a.Digest == 0 && a.Call == 0 && a.Request == 0 }

// Summary returns the id of the result that has all but the open failures.
func (a JobID) Summary() JobID {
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
	ids, _ := JobsOf(h.Locks, h.ShareOf, JobID{User: h.UserName(), Program: h.Command, Digest: h.Details().Job.Digest})
	return ids
}

// Jobs is like [Hold.Jobs].
func (a *Acquire) Jobs() []JobID {
	ids, _ := JobsOf(a.Locks, a.ShareOf, JobID{User: a.UserName(), Program: a.Command, Digest: a.Job.Digest})
	return ids
}

// JobsOf returns id for each lock that a claim takes whole, because such a lock names the work. If there is none,
// the claim is pooled: it counts for all its locks, and only the digest tells its work from that of others.
func JobsOf(locks []string, shareOf func(string) Share, id JobID) (ids []JobID, pooled bool) {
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
	if a.Call.Stated() {
		c.FailedCall = FailedCall{Call: a.Call, ID: a.ID, Turn: a.Turn, Window: a.Once, Retry: a.Retry, ImpliedName: a.ImpliedName}
		if a.IsSpare() {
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

func (c *GiveUp) fields(f *wire.Fields) {
	wire.NumberField(f, &c.Ask.Node)
	wire.NumberField(f, &c.Ask.Seq)
	f.Text(&c.Owner, MaxOwner, "owner")
	f.Text(&c.User, MaxOwner, "user name")
	f.Text(&c.Host, MaxHost, "host name")
	f.Text(&c.Program, MaxProgram, "command")
	namesField(f, &c.Locks)
	c.Job.Fields(f)
	wire.NumberField(f, &c.Waited)
	f.Flag(&c.Once)
}

func (c GiveUp) validate() error {
	return cmp.Or(checkNames(c.Locks), wire.CheckText("owner", c.Owner, MaxOwner), wire.CheckText("user name", c.User, MaxOwner),
		wire.CheckText("host name", c.Host, MaxHost), wire.CheckText("command", c.Program, MaxProgram))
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

// Compare orders jobs by lock, user, program and their other fields.
func (a JobID) Compare(b JobID) int {
	return cmp.Or(cmp.Compare(a.Lock, b.Lock), cmp.Compare(a.User, b.User), cmp.Compare(a.Program, b.Program), cmp.Compare(a.Digest, b.Digest),
		cmp.Compare(a.Name, b.Name), cmp.Compare(a.Call, b.Call), cmp.Compare(a.Request, b.Request))
}

// ExitField writes or reads an exit status.
func ExitField(f *wire.Fields, v *Exit) {
	wire.Field(f, v, func(b []byte, e Exit) []byte { return wire.AppendUvarints(b, uint64(e)) }, readExit)
}

// Verdict says whether the work of a run was done.
type Verdict uint8

const (
	VerdictUnknown Verdict = iota
	VerdictSucceeded
	VerdictFailed
)

func (v Verdict) String() string { return word(int(v), "unknown", "succeeded", "failed") }

// A causeClass says what a Cause means for the work of a run.
type causeClass uint8

const (
	unclassified causeClass = iota
	leftToExit              // only the Exit tells what has become of the work
	gaveWay                 // the holder was asked to stop, and no time has ended its hold
	Resumed                 // the work goes on under a new fence
	ClassExpired            // a time has ended the hold
	takenAway               // a person or another request has ended it
)

// Class is part of the table's results, so a change for an existing cause needs a new format.
func (c Cause) Class() causeClass {
	switch c {
	case CauseNone, CauseOwner, CauseProcessGone, CauseOrder, CauseReplaced, CauseUnreserved, CauseUndelivered:
		return leftToExit
	case CauseNodeGone, CauseSkipped, CauseUnfit, CauseCancelled: // these end only waits
		return leftToExit
	case CausePreempted, CauseDrained:
		return gaveWay
	case CauseResumed:
		return Resumed
	case CauseLimit, CauseLease:
		return ClassExpired
	case CauseBroken, CauseFailover:
		return takenAway
	}
	return unclassified
}

// Judge returns the verdict on a run of the job whose hold has ended in this way. Every list and every count of
// results uses this function. It lists the good ends, and every other end is a failure.
func (j Job) Judge(cause Cause, exit Exit) Verdict {
	class := cause.Class()
	keptToTheEnd := class == leftToExit || class == gaveWay
	owesNoStatus := j.Resumes || !j.Reports // when it gives way
	switch {
	case class == Resumed:
		return VerdictUnknown
	case keptToTheEnd && exit.Accepted():
		return VerdictSucceeded
	case class == leftToExit && (exit == ExitSuccess || exit == exitUnstarted):
		return VerdictSucceeded
	case keptToTheEnd && (exit == ExitNotRun || exit == ExitSaved):
		return VerdictUnknown
	case exit == ExitLeft && (keptToTheEnd || class == ClassExpired):
		return VerdictUnknown
	case class == leftToExit && exit == ExitUnknown && !j.Reports:
		return VerdictUnknown
	case class == gaveWay && exit != ExitDied && owesNoStatus:
		return VerdictUnknown
	}
	return VerdictFailed
}

// Saved reports whether a run of the job has ended with a checkpoint, whoever has asked for it. The job is
// unfinished until a later run continues it.
func (j Job) Saved(cause Cause, exit Exit) bool {
	onRequest := exit == ExitSaved && j.Judge(cause, exit) == VerdictUnknown && cause != CauseReplaced
	return onRequest || j.SavedToGiveWay(cause, exit)
}

// SavedToGiveWay reports whether a job with checkpoints has ended for another job, and has work left.
func (j Job) SavedToGiveWay(cause Cause, exit Exit) bool {
	return cause.GivesWay() && j.Resumes && exit != ExitNotRun && !exit.Accepted()
}

// MayContinue reports whether a run of the job has ended before its work did, so that a later run may continue it.
func (j Job) MayContinue(cause Cause, exit Exit) bool {
	return cause.Interrupts() || j.Saved(cause, exit)
}

// Interrupts reports whether a hold with this cause has ended before its work did, so that a later run may continue it.
func (c Cause) Interrupts() bool { return c == CauseFailover || c == CauseLease || c.GivesWay() }

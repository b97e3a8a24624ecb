package schema

import (
	"cmp"
	"errors"
	"fmt"
	"math"

	"github.com/lockerd/lockerd/fsm/internal/wire"
)

// This file has the runs of a lock, with their exit statuses, checkpoints and output. A schedule is a lock that runs with
// Once, and a series is the runs of one job with checkpoints. Package runs has the rules.

// FormatCheckpoints is the first format with [NoteCheckpoint].
// A hold of an earlier format has no checkpoint (I22).
const FormatCheckpoints = 9

// formatRepeats is the first format with NoteCheckpoint.Repeats.
const formatRepeats = 11

// NoteCheckpoint records what a holder says about the checkpoints of its job. That can give its waiters precedence. As with
// [NoteWarning], only the note with the highest Turn counts. The result is NotHeld as for a [Move]. It needs format 9.
type NoteCheckpoint struct {
	Owner     string
	Fence     Fence
	Turn      uint64
	Saved     uint64 // the time of the last good checkpoint, in Unix milliseconds by the job's clock; 0 if there is none
	Continues bool   // the job was restored from a checkpoint under this hold
	Repeats   bool   `json:",omitempty"` // it had run on after that checkpoint; this is dropped below format 11
}

func (c NoteCheckpoint) kind() byte {
	if c.Repeats {
		return kindNoteRepeats
	}
	return kindNoteCheckpoint
}

// repeatsFields are the fields of kindNoteRepeats.
func (c *NoteCheckpoint) repeatsFields(f *wire.Fields) {
	c.fields(f)
	c.Repeats = true
}

func (c *NoteCheckpoint) fields(f *wire.Fields) {
	f.Text(&c.Owner, MaxOwner, "owner")
	wire.NumberField(f, &c.Fence)
	wire.NumberField(f, &c.Turn)
	wire.NumberField(f, &c.Saved)
	f.Flag(&c.Continues)
}

func (c NoteCheckpoint) validate() error {
	var err error
	switch {
	case c.Fence == 0:
		err = errFence
	case c.Turn == 0:
		err = errors.New("a note of a checkpoint needs a turn")
	}
	return cmp.Or(err, wire.CheckText("owner", c.Owner, MaxOwner))
}

// FormatOnceJobs is the first format with Run.JobName and Result.RunExit.
const FormatOnceJobs = 15

// FormatOnceResults is the first format in which a waiter with Once awaits the result of a running job, and in which a run
// skips only requests of the same job. It is also the first with Run.Described.
const FormatOnceResults = 16

// FormatOnceStatus is the first format with Result.Running and KeptBy.Exit. It is also the first in which the other
// calls of a run's own host are other jobs, unless they have its name.
const FormatOnceStatus = 17

// SkipStatus returns the exit status for a call that was skipped with this Result.RunExit.
func (e Exit) SkipStatus() uint8 {
	if e == ExitDied {
		return StatusLost
	}
	status, _ := e.Status()
	return status
}

// Limits of an [Output], in bytes.
const (
	maxOutputPath = 4096
	maxOutputTail = 4096
)

// FormatOutput is the first format with [Output].
const FormatOutput = 8

// Output says where a run writes its output, and at its end what it has written last. It changes nothing in the
// table: each server copies it from the log to its history. The hold may have ended. It needs format 8. The
// table refuses it if it knows that the run belongs to another User.
type Output struct {
	Owner string
	Locks []string
	Fence Fence
	Path  string
	Ended bool // the run is over, so Size and Tail are set
	Size  uint64
	Tail  string
	User  string `json:",omitempty"` // of the caller, as for an Acquire; dropped below [FormatResults]

	// Key is 0 if the caller has proven its user, and otherwise a hash of the id that it has sent. The history
	// shows the output for the run of a proven user only if Key is 0 or that of the run. It is dropped below format 15.
	Key uint64 `json:",omitempty"`
}

func (o Output) kind() byte {
	if o.Key != 0 {
		return kindOutputKey
	}
	if o.User != "" {
		return kindOutputUser
	}
	return kindOutput
}

func (o *Output) userFields(f *wire.Fields) {
	o.fields(f)
	f.Text(&o.User, MaxOwner, "user name")
	if f.Reads && o.User == "" {
		f.Reader.Fail("an output without its user")
	}
}

func (o *Output) keyFields(f *wire.Fields) {
	o.fields(f)
	f.Text(&o.User, MaxOwner, "user name")
	wire.NumberField(f, &o.Key)
	if f.Reads && o.Key == 0 {
		f.Reader.Fail("an output without its key")
	}
}

func (o Output) validate() error {
	if len(o.Path) > maxOutputPath || len(o.Tail) > maxOutputTail {
		return fmt.Errorf("an output can have a path of %d bytes, and %d bytes of text", maxOutputPath, maxOutputTail)
	}
	if (o.User != "" || o.Key != 0) && len(o.Locks) == 0 {
		return errors.New("an output needs the locks of its run")
	}
	return cmp.Or(wire.CheckText("owner", o.Owner, MaxOwner), wire.CheckText("user name", o.User, MaxOwner), checkNames(o.Locks))
}

const (
	// FormatPrecedence is the first format with Run.Checkpoint, and in which a waiter can lose Continues.
	// From it on, a job with checkpoints is open only while it has a checkpoint, and until its third setback in a row.
	FormatPrecedence = 13

	// MaxSetbacks is the number of setbacks in a row that ends a job's precedence.
	MaxSetbacks = 3
)

const (
	// MaxRuns is the number of runs that the table remembers for a lock.
	MaxRuns = 10

	// The table remembers runs for at most this many locks.
	MaxHistories = 2048   // locks that were never requested with Once
	MaxSchedules = 16_384 // locks that were requested with Once, until a SetMemory

	// An established schedule is remembered until KeepEstablished after its window. Names that have run
	// only once get few of these places, because most of them never run again. A smaller table has fewer of both.
	MaxEstablished  = MaxSchedules / 2
	MaxUnproven     = MaxSchedules / 8 // of the established schedules, those with a single run
	KeepEstablished = Millis(100 * 24 * 3_600_000)

	// A window closes early by a tenth, but at most by MaxSlack: no scheduler starts its jobs on the dot.
	MaxSlack = Millis(30_000)
)

// Moment is a point in time on two clocks: the table's time (see [Millis]) and Unix time.
type Moment struct {
	Table Millis
	Unix  Millis // on the leader's wall clock, since 1970; 0 if the entry had no such time
}

// Until returns the time from a to b, or 0 if b is not later. It measures on both clocks, and
// returns the longer span. Either span may be too short: the table's clock stops during elections,
// and a wall clock may be set back.
func (a Moment) Until(b Moment) Millis {
	span := b.Table - min(a.Table, b.Table)
	if a.Unix != 0 && b.Unix > a.Unix {
		span = max(span, b.Unix-a.Unix)
	}
	return span
}

// Exit says how the command of a run has ended. It is one of the constants, or made by [Exited], [Unstarted], [Accepted] or [Handled].
type Exit uint16

const (
	ExitUnknown Exit = iota
	ExitNotRun       // the command never started, so the hold does not count as a run

	ExitSuccess
	exitUnstarted = ExitSuccess + 256

	// ExitSaved says that the work was saved and ended on request, so it has no status yet. Below
	// [FormatResults], it becomes ExitUnknown.
	ExitSaved = exitUnstarted + 256

	exitAccepted = ExitSaved + 1
	lastAccepted = exitAccepted + 255

	// ExitDied says that the process of a named job has died without a status, and ExitLeft that it has exited
	// normally without a release. A [Release] can have only ExitDied. Below [FormatDeaths], it becomes ExitUnknown.
	ExitDied = lastAccepted + 1
	ExitLeft = ExitDied + 1

	exitHandled = ExitLeft + 1

	maxExit = exitHandled + 255
)

// FormatUnstarted is the first format with [Unstarted].
const FormatUnstarted = 8

// Exited returns the Exit for an exit status.
func Exited(status uint8) Exit { return ExitSuccess + Exit(status) }

// Unstarted returns the Exit for a command that could not be started, with a status such as 127. The
// table remembers a run without Once, so the failure shows, and no request is skipped because of it.
func Unstarted(status uint8) Exit { return exitUnstarted + Exit(status) }

// Accepted returns the Exit for a run whose client says that the work is done, whatever the status, and even if
// the hold was giving way. Below [FormatCalls], it becomes [Exited].
func Accepted(status uint8) Exit { return exitAccepted + Exit(status) }

// Accepted reports whether e was made by [Accepted].
func (e Exit) Accepted() bool { return e >= exitAccepted && e <= lastAccepted }

// FormatHandled is the first format with [Handled].
const FormatHandled = 17

// Handled returns the Exit for work that has ended with an error, which a library passes on to its living program. The
// run has failed, but it opens a failure only if its job has a name. Below [FormatHandled], it becomes [Exited].
func Handled(status uint8) Exit {
	if status == 0 {
		return ExitSuccess
	}
	return exitHandled + Exit(status)
}

// Handled reports whether e was made by [Handled].
func (e Exit) Handled() bool { return e >= exitHandled }

// AwaitsStatus reports whether a release that comes after the end of the hold may still replace e.
func (e Exit) AwaitsStatus() bool { return e == ExitUnknown || e == ExitDied || e == ExitLeft }

// Unstarted reports whether e was made by [Unstarted].
func (e Exit) Unstarted() bool { return e >= exitUnstarted && e < ExitSaved }

// Status returns the exit status, if it is known.
func (e Exit) Status() (status uint8, known bool) {
	switch {
	case e == ExitSaved, e == ExitDied, e == ExitLeft:
		return 0, false
	case e.Handled():
		return uint8(e - exitHandled), true
	case e.Accepted():
		return uint8(e - exitAccepted), true
	case e.Unstarted():
		return uint8(e - exitUnstarted), true
	}
	return uint8(max(e, ExitSuccess) - ExitSuccess), e >= ExitSuccess
}

// Undone returns the Exit with which a client releases a grant that it never used: ExitNotRun for a
// run. For other holds it is ExitUnknown, so that the release does not need [FormatRuns].
func (x Extras) Undone() Exit {
	if x.Record || x.Once != 0 {
		return ExitNotRun
	}
	return ExitUnknown
}

// Start is the beginning of a run.
type Start struct {
	At   Moment
	Once bool   // its request had Once
	Sure bool   // with Once: a Renew has shown that the command runs
	Late Millis // with Once: how long before At its client began to ask; 0 before FormatQueues
}

// Covers reports whether a request with this window, whose client began to ask at the given moment, falls into the
// window of the run. That is the rule from [FormatQueues] on: see package runs.
func (s *Start) Covers(asked Moment, window Millis) bool {
	slack := min(window/10, MaxSlack)
	return s.At.Until(asked) < window-slack-min(s.Late, window/2-slack)
}

// SureAfter is the minimum age of a hold with Once at which a [Renew] proves that its command is
// running. Before that age, the client may still undo the grant: release it without starting the
// command. The job has then not run, so the next request must be granted, not skipped. From [FormatOnceResults]
// on, waiters need no such proof, because they await the end of the run.
const SureAfter = Millis(500)

// Run records an ended hold that had a [Start], or that came in the middle of a saved job. It is never changed.
type Run struct {
	Start
	Fence Fence
	Owner string
	ID    RequestID
	Host  string
	Took  Millis
	Cause Cause
	Exit  Exit
	Begun bool   // a [NoteCheckpoint] has shown that its command was started or restored; false before format 12
	By    string // as in the hold's EventReleased; empty before FormatQueues

	// These fields are zero before FormatResults.
	User string // as in the hold's Detail: see [Run.UserName]
	Job  Job

	Checkpoint uint64 `json:",omitempty"` // as in the hold's Detail; 0 before format 13

	JobName string `json:",omitempty"` // with Once: the name of its job, unless that is implied; empty before format 15

	// Only a run with Once that has ended from [FormatOnceResults] on is Described, and has the other three fields.
	Described bool   `json:",omitempty"`
	Program   string `json:",omitempty"` // the Command of its hold
	Digest    uint64 `json:",omitempty"` // of its Call
	Repaired  bool   `json:",omitempty"` // it has failed, but the same job has succeeded since without Once
}

// DropSchedules forgets the runs with Once of the locks that begin with Prefix, and that User was the first to
// request with Once. One of the two may be empty. The jobs of these locks can then run again at once. The
// schedule of a lock that is held or waited for stays. Result.Place is the number of forgotten schedules, and
// Result.Locks has their first names.
type DropSchedules struct {
	User, Prefix string
	By           string
	DryRun       bool // only the result is made
}

func (DropSchedules) kind() byte { return kindDropSchedules }

func (c *DropSchedules) fields(f *wire.Fields) {
	f.Text(&c.User, MaxOwner, "user name")
	f.Text(&c.Prefix, MaxName, "prefix")
	f.Text(&c.By, MaxOwner, "user name")
	f.Flag(&c.DryRun)
}

func (c DropSchedules) validate() error {
	if c.User == "" && c.Prefix == "" {
		return errors.New("give a user, a prefix, or both")
	}
	return cmp.Or(wire.CheckText("user name", c.User, MaxOwner), wire.CheckText("prefix", c.Prefix, MaxName), wire.CheckText("user name", c.By, MaxOwner))
}

// Schedule sums up the remembered runs with Once of a lock.
type Schedule struct {
	Lock             string
	Runs             int    // retries do not count; from 2 on, the periods are known
	Ended, Succeeded Millis // the Unix times at which the last run and the last successful run ended, or 0
	Period           Millis // the longest time between two starts in the last one to three weeks, and at least Recent
	Recent           Millis // the same among the remembered runs, and at least the window

	User string // of the last run
	Due  Millis // the Unix time after which it is overdue; 0 if it has no period yet, or is excused until its next run
}

// ClockSlack is how far the end of a run may lie in the future, because clocks differ. A later time proves nothing.
const ClockSlack = Millis(60_000)

// IsOverdue reports whether the schedule has missed its time at a Unix time.
func (s Schedule) IsOverdue(unix Millis) bool { return s.Due != 0 && unix > s.Due }

// FormatContinuations is the first format with Wait.Continues, Run.Begun, Detail.Intruder and Detail.StartedOver.
const FormatContinuations = 12

// continuationLead puts a waiter with Continues before all ordinary ranks, and behind those of [Wait.urgency].
const continuationLead = math.MinInt64 / 4

// A Series is one job with checkpoints, through all its holds. The zero value stands for all other work.
type Series struct {
	User   string
	Digest uint64
}

func seriesOf(user string, j Job) Series {
	if !j.Resumes || j.Digest == 0 {
		return Series{}
	}
	return Series{user, j.Digest}
}

// Series returns the series to which the run belongs, or the zero value.
func (r *Run) Series() Series { return seriesOf(r.UserName(), r.Job) }

// Series returns the series to which the hold's job belongs, or the zero value.
func (h *Hold) Series() Series { return seriesOf(h.UserName(), h.Details().Job) }

// Succeeded reports whether the verdict of the run is [VerdictSucceeded].
func (r *Run) Succeeded() bool { return r.Job.Judge(r.Cause, r.Exit) == VerdictSucceeded }

// Unfinished reports whether a job with checkpoints has ended before its work did.
func (r *Run) Unfinished() bool {
	_, hasStatus := r.Exit.Status()
	cutShort := r.Cause.Interrupts() || !hasStatus
	return r.Job.Resumes && cutShort && !r.Succeeded()
}

// DidNothing reports whether the command could not be started, or a job with checkpoints has failed before it began,
// as by a refusal of its checkpoint. A client without a digest is too old to say when it begins.
func (r *Run) DidNothing() bool {
	failedAtOnce := !r.Begun && !r.Unfinished() && !r.Succeeded()
	return r.Exit.Unstarted() || r.Series() != Series{} && failedAtOnce
}

// HarmlessTo reports whether h belongs to a job with checkpoints, and the run was one of that job or did nothing.
func (r *Run) HarmlessTo(h *Hold) bool {
	return h.Series() != Series{} && (r.Series() == h.Series() || r.DidNothing())
}

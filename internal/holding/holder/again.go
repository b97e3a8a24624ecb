package holder

import (
	"syscall"
	"time"
)

// This file has the rule for the end of an attempt: does lockersh exit, or ask for the lock again?

const (
	// tasksPause is the longest pause before a job looks for tasks again.
	tasksPause = 2 * time.Second
	// gatherTime is enough for all jobs to end that pause, and to reach the queue: see Request.Gather.
	gatherTime = tasksPause + time.Second

	// The pause before lockersh asks again for a job that it could not restore. It doubles each time.
	firstAside = 2 * time.Second
	lastAside  = time.Minute
)

// A Request has the terms that may differ between the requests of one job. Each request also keeps the
// place in the queue, and the age, of the first one.
type Request struct {
	Try       bool
	WaitLimit time.Duration // 0 means no limit

	// Gather is how long the job keeps a free lock unused before it asks. A shortage of tasks sends a
	// whole queue away. Its jobs return in this time, and the cluster sorts them into their old order.
	Gather time.Duration
}

// Facts say how an attempt has ended.
type Facts struct {
	// Exit is the holder's last action. If the command has not started, it has only the Status.
	Exit
	Runner Runner
	Spent  time.Duration // the length of the attempt
	Chance float64       // a random number from 0 to 1

	Asked        bool // the attempt has got as far as its request
	Skipped      bool // the cluster has answered that the run of --once is done
	ShortOfTasks bool // the limit of tasks has kept the command from starting
	ShepherdDied bool // that limit has ended the shepherd, so its hold may count as a run
	Signalled    bool // SIGTERM or SIGINT has come after the holder's exit
}

// Runner has the facts about a job with Checkpoints.Restores. Any other job has the zero value.
type Runner struct {
	CannotRestore bool // this host cannot restore the job now
	Finished      bool // the work is done, here or on another host
	Survived      bool // the command has gone on after the signal of Exit.Cancelled
	Terminated    bool // lockersh has got SIGTERM, and has asked for a last checkpoint
}

// Reason says why an attempt was not enough.
type Reason int

const (
	NoReason Reason = iota
	ShortOfTasks
	CannotRestore
	GaveWay
)

// A Verdict is either an exit status, or a pause and the next request.
type Verdict struct {
	Again  bool
	Reason Reason // without Again, the job has given up for this reason
	Status int

	Pause time.Duration
	Next  Request
	Quiet bool // the user has heard of the reason before
}

// Attempts is the state of the rule. Make one with [NewAttempts].
type Attempts struct {
	checkpoints Checkpoints
	request     Request

	asked        bool          // some attempt has made a request
	lackedTasks  bool          // some attempt was short of tasks
	shepherdDied bool          // see Facts
	aside        time.Duration // the last pause after CannotRestore
}

// NewAttempts returns the state of a job before its first request.
func NewAttempts(t Terms, first Request) *Attempts {
	return &Attempts{checkpoints: t.Checkpoints, request: first}
}

// After decides what follows an attempt.
func (a *Attempts) After(f Facts) Verdict {
	a.asked, a.shepherdDied = a.asked || f.Asked, a.shepherdDied || f.ShepherdDied
	switch {
	case f.Skipped && a.shepherdDied: // the run that counts may be our own hold
		return Verdict{Reason: ShortOfTasks, Status: StatusNoTasks}
	case f.ShortOfTasks:
		return a.awaitTasks(f)
	case f.Runner.CannotRestore && !f.Cancelled:
		return a.standAside(f)
	case f.goesOn():
		return Verdict{Again: true, Reason: GaveWay, Next: a.request}
	case f.Runner.Terminated && a.checkpoints.Saved(f.Status):
		return Verdict{Status: 128 + int(syscall.SIGTERM)}
	}
	return Verdict{Status: f.Status}
}

// MayHaveFinished reports whether the driver must read Runner.Finished from the checkpoints before it calls
// [Attempts.After]. Probably the command could not be saved, and has got SIGTERM. But a killed runner reports
// no end of the work.
func (a *Attempts) MayHaveFinished(f Facts) bool {
	return f.goesOn() && !a.checkpoints.Saved(f.Status) && f.Status != StatusLost
}

// goesOn reports whether the job has given way, and should continue from its checkpoint.
func (f Facts) goesOn() bool {
	cancelTookEffect := f.Cancelled && !f.Runner.Survived
	cancelled := cancelTookEffect || f.Signalled || f.Runner.Terminated
	return f.GaveWay && !cancelled && !f.Runner.Finished && !f.Runner.CannotRestore
}

// awaitTasks ends a new call that finds no room, so that the older calls get it.
func (a *Attempts) awaitTasks(f Facts) Verdict {
	pause := tasksPause/2 + time.Duration(f.Chance*float64(tasksPause/2)) // jobs must not all take the room at once
	next, allowed := a.request.after(f.Spent + pause)
	if !a.asked || !allowed {
		return Verdict{Reason: ShortOfTasks, Status: StatusNoTasks}
	}
	quiet := a.lackedTasks
	a.request, a.lackedTasks = next, true
	if next.WaitLimit == 0 || next.WaitLimit > 2*gatherTime {
		next.Gather = gatherTime
	}
	return Verdict{Again: true, Reason: ShortOfTasks, Pause: pause, Next: next, Quiet: quiet}
}

// standAside pauses, so that another host gets the lock.
func (a *Attempts) standAside(f Facts) Verdict {
	a.aside = min(max(2*a.aside, firstAside), lastAside)
	next, allowed := a.request.after(f.Spent + a.aside)
	switch {
	case f.Runner.Terminated:
		return Verdict{Status: 128 + int(syscall.SIGTERM)}
	case !allowed:
		return Verdict{Reason: CannotRestore, Status: StatusTempFail}
	}
	a.request = next
	return Verdict{Again: true, Reason: CannotRestore, Pause: a.aside, Next: next}
}

// after returns the request that may follow when the time spent has passed since this one began.
func (r Request) after(spent time.Duration) (next Request, allowed bool) {
	if r.WaitLimit == 0 {
		return r, !r.Try
	}
	r.WaitLimit -= spent
	return r, !r.Try && r.WaitLimit > 0
}

package jobtree

import (
	"syscall"
	"time"
)

// Rules has the state of the rules for one job. With only its Terms set, it is ready for [Started].
type Rules struct {
	Terms
	Progress
	alone        bool // the wrapper or the shepherd was killed
	hasContainer bool // after Ended: a container is left that is not a daemon
	census       census
	work         work
	ending       ending
	relays       relays
	stops        stops
	pause        pause
}

// Terms say how a job ends. job.Options explains the fields.
type Terms struct {
	LostSignal syscall.Signal
	Grace      time.Duration
	WaitAll    bool
	Rest       Rest
	AnyEnd     bool
	Pause      bool

	WaitSession bool
	// ByDescriptor changes WaitSession to the rule of flock(1): after the command's own end, the work is exactly
	// the processes that have the descriptor, whatever their session and the status.
	ByDescriptor bool
}

// Rest has the values of job.Rest.
type Rest int

const (
	LeaveRest Rest = iota
	AwaitRest
	EndRest
	KillRest
)

// Progress says how far a job has got. The wrapper keeps a copy of its shepherd's Progress, and goes
// on from there after [Survived].
type Progress struct {
	Command  int // the command's pid; 0 before its start
	Ended    bool
	Status   syscall.WaitStatus
	BySignal bool
	Forced   bool // the command has ended by a signal, or after it was cancelled; a later signal does not count

	Daemons []int // the sessions of the daemons: see census
	Claimed []int // the sessions of the daemons that must end with the job, as far as a signal reaches them
	Freed   Freed // after Ended: the processes that have left the job
	Helpers []int // after Ended: the children that are Idle
	Working bool  // after Ended: a process is left that is not a daemon
	Awaited bool  // after a command has ended by itself: it has left work for which Terms.WaitSession waits
	Empty   bool  // after Ended: no process is left, apart from those of Freed and [Progress.OutOfReach]

	Cancelled bool // a signal has asked the job to end, or the wrapper or the shepherd was killed
	Lost      bool
	Expired   bool // the deadline has caused the loss
	Aborted   bool // the job is killed, because it was told to end during a pause
	Stuck     bool // processes have survived SIGKILL for KillPatience

	GraceEnd time.Duration // for work below sudo; 0 until the job is told to end

	Held      bool // a pause has begun, for this job's deadline or for an outer job
	Paused    bool // the deadline has passed, and all processes within reach are stopped
	Releasing bool // a pause has ended, but some threads are still seized
}

// IsCommand reports whether pid is the command. After the command's end, a descendant may reuse the pid.
func (p *Progress) IsCommand(pid int) bool { return pid == p.Command && !p.Ended }

// doomed reports whether all processes must end, daemons too.
func (p *Progress) doomed() bool { return p.Lost || p.Aborted }

// CutShort reports whether the command has ended in a way to which Terms.Rest applies.
func (h *Rules) CutShort() bool {
	interrupted := h.Cancelled || h.BySignal
	return h.Ended && (interrupted || h.AnyEnd)
}

// AwaitsWork reports whether the job goes on only for the work that its command has left at an ordinary end.
func (h *Rules) AwaitsWork() bool { return h.Awaited && !h.CutShort() && !h.doomed() }

// Over reports whether the job has ended. Processes that may run on must be released first, because
// the kernel kills a seized thread when its tracer exits.
func (h *Rules) Over() bool { return h.finished() && !h.Releasing }

// finished is the rule for the end of a job.
func (h *Rules) finished() bool {
	switch {
	case !h.Ended:
		return false
	case h.doomed() || h.WaitAll:
		return h.Empty
	case !h.CutShort():
		return !h.Awaited
	case h.Rest == LeaveRest && !h.WaitSession:
		return true
	}
	return !h.Working
}

// Next returns when the job tree needs a [Tick], or 0 if it needs none.
func (h *Rules) Next() (next time.Duration) {
	for _, at := range []time.Duration{h.census.at, h.work.lookAt, h.ending.killAt, h.stops.killAt, h.pause.abortAt, h.pause.checkAt, h.pause.passAt} {
		if at != 0 && (next == 0 || at < next) {
			next = at
		}
	}
	return next
}

// Step applies an event, and then all rules whose time has come.
func (h *Rules) Step(e Event, view View) []Action {
	s := &step{Rules: h, view: ownView{view, &h.Freed}, withFreed: view, now: view.Now(), late: view.Late()}
	s.freeBefore(e)
	e.apply(s)
	if _, midway := e.(Refused); midway { // actions of an earlier step are still to come
		return s.actions
	}
	if s.due(s.work.lookAt) {
		s.countRest()
	}
	s.keepDeadline()
	s.endRest()
	s.killStopped()
	s.killWhenDue()
	s.takeCensus()
	return s.actions
}

// step is the Rules during one call of Step.
type step struct {
	*Rules
	view      View // without the freed processes
	withFreed View
	now       time.Duration
	late      bool
	actions   []Action
}

// due reports whether a time is set, and has come.
func (s *step) due(at time.Duration) bool { return at != 0 && at <= s.now }

func (s *step) do(verb Verb, p Process) {
	s.actions = append(s.actions, Action{Verb: verb, Process: p})
}

func (s *step) send(sig syscall.Signal, to ...Process) {
	for _, p := range to {
		s.actions = append(s.actions, Action{Send, p, sig})
	}
}

func (s *step) workers() []Process { return s.Workers(s.view.Tree()) }

func (Tick) apply(*step) {}

package job

import (
	"slices"
	"syscall"
	"time"
)

// killPatience is how long we wait for killed processes to end.
const killPatience = 5 * time.Second

// killInterval is the pause between two rounds of SIGKILL. One round is not enough, because a
// process can fork after we have listed the processes, and before it gets the signal.
const killInterval = 20 * time.Millisecond

// A herd follows the processes of a job, ends them, and knows when the job is over. It works in
// the subreaper directly above the job: the shepherd if there is one, and otherwise the wrapper.
// While there is a shepherd, the wrapper's herd only keeps a copy of the progress.
//
// A herd has no goroutine. Its owner reports each reaped child, and calls tick when wake fires.
type herd struct {
	terms
	progress
	census census
	alone  bool // the wrapper or the shepherd was killed

	wake   <-chan time.Time
	ending bool      // the processes were told to end
	giveUp time.Time // when the survivors of SIGKILL count as stuck; zero before the first SIGKILL

	// See pause.go. The owner calls review when alarm or again fires, and followOuter for outer.
	deadline    *deadline
	alarm       <-chan struct{} // nil if no deadline is set
	again       <-chan time.Time
	outer       <-chan outerPause
	outerPauses int
	pauser      *pauser // nil unless threads are paused
}

// terms are the [Options] that say how a job ends.
type terms struct {
	LostSignal syscall.Signal
	Grace      time.Duration
	WaitAll    bool
	Rest       Rest
	Pause      bool
}

// progress says how far a job has got.
type progress struct {
	Command int // the command's pid; 0 before its start
	Ended   bool
	Status  syscall.WaitStatus

	Daemons []int // the sessions of the daemons: see census
	Working bool  // after Ended: a process is left that is not a daemon
	Empty   bool  // after Ended: no process is left

	Cancelled bool // a signal has asked the job to end, or the wrapper or the shepherd was killed
	Lost      bool
	Expired   bool // the deadline has caused the loss
	Stuck     bool // processes have survived SIGKILL for killPatience

	Paused  bool   // the job is paused, because its deadline has passed
	Refuses string // see Exit.Unpausable
}

// over is the rule for the end of a job.
func (h *herd) over() bool {
	switch {
	case !h.Ended:
		return false
	case h.Lost || h.WaitAll:
		return h.Empty
	case h.Rest == LeaveRest || !h.cutShort():
		return true
	}
	return !h.Working
}

// cutShort reports whether the command has ended, but not by itself.
func (h *herd) cutShort() bool { return h.Ended && (h.Cancelled || bySignal(h.Status)) }

// bySignal reports whether a signal has ended a process, or, as a shell reports it, its child.
func bySignal(status syscall.WaitStatus) bool {
	n := exitCode(status) - 128
	return 0 < n && n <= lastSignal
}

// cancelling lists the signals with which terminals, CI runners and batch systems cancel a job.
var cancelling = []syscall.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM}

func cancels(s syscall.Signal) bool { return slices.Contains(cancelling, s) }

// start begins to follow a command that was started in our session.
func (h *herd) start(command int) {
	h.Command = command
	if h.Rest != LeaveRest && !h.WaitAll && !h.ending {
		h.census.own = []int{sessionOf(0)}
		h.wake = time.After(censusInterval)
	}
}

// isCommand reports whether pid is the command. After the command's end, a descendant may reuse the pid.
func (h *herd) isCommand(pid int) bool { return pid == h.Command && !h.Ended }

// reaped handles the end of a child. No other child may be reaped during the call. Then the list of
// our children can only grow, and each process of the job is in that list or below it. So no
// process is missed, however fast the job forks.
func (h *herd) reaped(c change) {
	if h.isCommand(c.pid) {
		h.Ended, h.Status = true, c.status
	}
	if h.Ended {
		left := children()
		h.Empty, h.Working = len(left) == 0, len(slices.DeleteFunc(left, h.isDaemon)) > 0
		h.endRest()
	}
}

func (p *progress) isDaemon(pid int) bool {
	return len(p.Daemons) > 0 && slices.Contains(p.Daemons, sessionOf(pid))
}

// An order is a request of the wrapper to the herd.
type order struct {
	Cancel bool           // the job was asked to end
	Lose   bool           // see [Job.Lost]
	Signal syscall.Signal // pass this signal on
}

func (h *herd) obey(o order) {
	if o.Cancel {
		h.cancel()
	}
	if o.Lose && !h.Lost {
		h.Lost, h.Daemons = true, nil
		if h.pauser != nil || h.alarm != nil && h.deadline.passed() { // the job must never run again
			h.Grace = 0
		}
		h.end(h.LostSignal, h.Grace)
	}
	switch {
	case o.Signal == 0:
	case h.Ended || h.WaitAll && hasEnded(h.Command): // it may have ended without being reaped yet
		h.signalAll(o.Signal)
	default:
		_ = syscall.Kill(h.Command, o.Signal)
	}
}

func (h *herd) cancel() {
	h.Cancelled = true
	if !h.Ended && h.census.own != nil {
		h.census.claim(h.members())
	}
	h.endRest()
}

// survive is called in the wrapper when the shepherd was killed, and in the shepherd when the
// wrapper was killed. The kill was meant for the command, so the command dies too.
func (h *herd) survive() {
	h.alone = true
	if !h.Ended {
		_ = syscall.Kill(h.Command, syscall.SIGKILL)
	}
	h.cancel()
	if h.Lost {
		h.end(h.LostSignal, h.Grace)
	}
}

// endRest ends the processes that a command has left running, if Options.Rest asks for that.
func (h *herd) endRest() {
	switch {
	case !h.cutShort() || !h.Working || h.ending:
	case h.Rest == EndRest:
		h.end(syscall.SIGTERM, h.Grace)
	case h.Rest == KillRest && (!h.WaitAll || h.alone):
		h.Daemons = nil
		h.end(syscall.SIGKILL, 0)
	}
}

// end sends a signal to the job's processes, and SIGKILL when grace has passed. A second call never
// prolongs the grace.
func (h *herd) end(s syscall.Signal, grace time.Duration) {
	switch {
	case grace <= 0:
		h.kill()
	case !h.ending:
		h.wake = time.After(grace)
		h.signalAll(s, syscall.SIGCONT) // a stopped process acts on a signal only when it is continued
	}
	h.ending = true
}

func (h *herd) tick() {
	switch {
	case h.ending:
		h.kill()
	case !h.Ended:
		h.Daemons = h.census.take(h.Command)
		h.wake = time.After(censusInterval)
	}
}

// kill sends one round of SIGKILL.
func (h *herd) kill() {
	now, pause := time.Now(), killInterval // the time from wake is stale if this process was stopped
	if h.giveUp.IsZero() {
		h.giveUp = now.Add(killPatience)
	}
	if h.Stuck = now.After(h.giveUp); h.Stuck {
		pause = time.Second
	}
	h.signalAll(syscall.SIGKILL)
	h.wake = time.After(pause)
}

func (h *herd) signalAll(signals ...syscall.Signal) {
	members := h.members()
	for _, s := range signals {
		for _, p := range members {
			p.signal(s)
		}
	}
}

// members lists the job's processes without its daemons, parents first.
func (h *herd) members() []process { return below(syscall.Getpid(), h.isDaemon) }

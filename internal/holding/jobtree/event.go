package jobtree

import (
	"syscall"
	"time"
)

// A View shows the host during one step. Reading it changes nothing. It is an interface because
// lists of processes are expensive, and most steps need none.
type View interface {
	OrphanView
	// Now is a positive time on a monotonic clock, which the wrapper and the shepherd share.
	Now() time.Duration
	// Late reports whether the job has a deadline, and that deadline has passed.
	Late() bool
	// PinConfirmed reports whether the cluster knows that the job is pinned, so that its lock stays.
	PinConfirmed() bool
	// Children lists the subreaper's children, with the zombies.
	Children() []Child
	// Adopted is a cheaper Children for the census, which runs all the time. It may leave out
	// children that the subreaper has started itself.
	Adopted() []Child
	// Tree lists the subreaper's living descendants, parents first.
	Tree() []Process
	// Relays returns Process.Relays for one process. Unlike Tree, it never waits for a file server.
	Relays(pid int) bool
}

// An OrphanView is the part of a [View] that [CommandEnd.Free] needs.
type OrphanView interface {
	// State says whether a process runs. A process that cannot be read counts as Running.
	State(Process) State
	// MayHoldPipe is false only if it is certain that neither a process nor any of its descendants has the
	// work pipe, which is a descriptor that the command has inherited.
	MayHoldPipe(pid int) bool
}

// Process is an entry of [View.Tree].
type Process struct {
	PID, Parent, Session int
	Start                uint64
	Hidden               bool // its children cannot be listed
	Barred               bool // it cannot be signalled
	Relays               bool // it runs as another user above a Barred process, and passes our signals on, as sudo does
	Traced               bool // it has a tracer other than the job tree
	Watcher              int  // only SIGSTOP can pause it, and this process would see that; 0 for none
}

// Pins reports whether the process, or one below it, would run on after the deadline.
func (p Process) Pins() bool { return p.Hidden || p.Barred || p.Watched() }

// Watched reports whether a pause of the process may harm its Watcher.
func (p Process) Watched() bool { return p.Watcher != 0 }

// Child is an entry of [View.Children]. Only [View.Adopted] sets Leaderless, Shepherd and Attached.
type Child struct {
	PID, Session int
	Leaderless   bool // the leader of its session has ended
	Shepherd     bool // it is the shepherd of an inner job
	Conmon       bool // it is Podman's conmon, the parent of a container, which cleans up after it
	Attached     bool // a client is attached to that container
	Removes      bool // the conmon removes its container at the end
	Idle         bool // it only serves the containers of a rootless Podman, for example with a network
	Stoppable    bool // the conmon has a whole container, and not an exec, so [Stop] and [Retire] apply
	Stopper      bool // it carries out a [Stop]
}

// State is the result of [View.State].
type State int

const (
	Running State = iota // at least one thread is not stopped
	Traced               // a tracer has stopped it
	Stopped              // a signal has stopped it
	Gone
)

// An Event is one of the types below.
type Event interface{ apply(*step) }

type (
	// Started reports that the command runs, in the wrapper's session.
	Started struct{ Command, Session int }

	// Reaped reports the end of a child. No other child may be reaped during the step. Then the list
	// of children can only grow, and each process of the job is in that list or below it. So no
	// process is missed, however fast the job forks.
	Reaped struct {
		PID      int
		Status   syscall.WaitStatus
		BySignal bool // a signal has ended it, or, as a shell reports it, its child
	}

	// Continued reports that a child has got SIGCONT.
	Continued struct{}

	// An Order is a request of the wrapper.
	Order struct {
		Cancel syscall.Signal // this signal has asked the job to end
		Lose   bool           // the job has lost its lock
		Signal syscall.Signal // pass this signal on
	}

	// Survived tells the wrapper that the shepherd was killed, or the shepherd that the wrapper was.
	Survived struct{}

	// OuterPause reports that an outer job begins or ends a pause.
	OuterPause struct {
		Begins bool
		Killed bool // the pause ends because the outer job tree has died
	}

	// Tick reports that the deadline has passed, or the time of [Rules.Next].
	Tick struct{}

	// Refused is the answer to a Seize that has failed.
	Refused struct{ PID int }

	// Released is the answer to a Release that has let all threads go.
	Released struct{}
)

// An Action is a result of a step. If it has an answer, that event comes before the next action.
type Action struct {
	Verb    Verb
	Process Process
	Signal  syscall.Signal
}

// Verb is the kind of an [Action].
type Verb int

const (
	Send    Verb = iota // send the signal to the process
	Seize               // stop the process so that SIGCONT cannot continue it, or answer Refused
	Await               // wait briefly until the process has come to a stop
	Release             // undo each Seize, and answer Released; a thread in a system call may not be ready
	Stop                // give a conmon's container its own stop signal, or the signal if that is not SIGTERM; and Retire
	Retire              // keep a conmon's container from being restarted
)

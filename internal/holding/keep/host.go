package keep

import (
	"context"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

// Processes are the processes below a shepherd. The methods without a comment are those of job.Job.
type Processes interface {
	Ended() <-chan struct{}
	Alone() <-chan struct{}
	Done() <-chan struct{}
	Running() []string
	CommandEnd() (status int, ended, cutShort bool)
	Lost()
	Losing() bool
	Leave() bool
	Close()

	Extend(until time.Duration)
	ExtendPinned(until time.Duration)
	Unpin()
	// PinnedBy names a process that would work on after the deadline, or whose work would. It may return "".
	PinnedBy() string
	// AwaitWrites waits until the job is seen writing to a network file system. It returns false when ctx has ended.
	AwaitWrites(ctx context.Context) (holder.WritesSeen, bool)
	// The memo is the path that a stand-in has seen the job write to. AwaitWrites finds it too.
	SetMemo(path string)
	Memo() string

	// Result describes the end of the processes, after Done is closed. See holder.JobEnded.
	Result() (r holder.Result, paused bool)
	// AwaitLingering waits for the next holder.Lingers or holder.WorkStays. It returns nil when ctx has ended.
	AwaitLingering(ctx context.Context) holder.Event
	// StartDecoy returns the process for holder.MoveHold. If that is the calling process, killed is nil.
	StartDecoy() (pid int, killed <-chan struct{})
	// NoteAbandoned is called when the job is cut short. It reports whether the answer is holder.ClientSeen.
	NoteAbandoned() bool
}

// Containers are the containers of a job, behind the relay of --docker.
type Containers interface {
	// Order fails if the relay does not answer.
	Order(RelayOrder) (holder.RelayReport, error)
	// Extend moves the deadline of the containers, and does not block.
	Extend(until time.Duration)
}

// A RelayOrder can be repeated without harm. The zero RelayOrder only asks for a report.
type RelayOrder struct {
	End    syscall.Signal // the containers get this signal, and SIGKILL after the grace
	Ending bool           // each later container may run only for the grace
	Close  bool           // the job's processes have ended: start nothing more
}

// An Anchor is this process's copy of a connection that keeps the lock while any process has it open.
// One goroutine at a time uses it.
type Anchor interface {
	// Take asks the node of this host for an anchor. On success, it closes the former one.
	Take(ctx context.Context, l *locker.Locker) error
	// AwaitClose waits until the node has closed the anchor, or ctx has ended.
	AwaitClose(ctx context.Context)
	// Close accepts an anchor that was never taken.
	Close()
}

// A Command has replaced lockersh, and the keeper watches it from outside. The methods are those of job.Foreign.
type Command interface {
	Ended() <-chan struct{}
	Over() <-chan struct{}
	WorkEnded() <-chan struct{}
	AllEnded() <-chan struct{}
	End(first syscall.Signal, grace time.Duration) (survivors int)
}

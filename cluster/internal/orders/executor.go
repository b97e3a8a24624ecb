package orders

import (
	"context"
	"time"
)

// Executor carries out orders on this host. lockerd combines the executors of the packages
// freezer and freezer/checkpoint/executor. The methods may be called from several goroutines.
type Executor interface {
	// Prepare gets ready to carry out an order, but freezes nothing yet. It makes all checks
	// that can refuse the order. Its error is one line that gives the reason. ctx ends when
	// the order does.
	Prepare(ctx context.Context, t Task) (Prepared, error)

	// Close is called when the node stops and no task is left.
	Close() error
}

// Recoverer is an Executor that can finish work that was under way when this node last
// stopped. Recover is called once, when the node is open; ctx ends with the node.
type Recoverer interface {
	Recover(ctx context.Context, locks *TaskLocks)
}

// Task describes one node's part of an order to the executor.
type Task struct {
	Order   uint64
	Action  string        // freeze, fsfreeze, checkpoint or restart; a dry run has the suffix freezer.ActionDryRun
	Spec    []byte        // JSON that only the executor reads
	Timeout time.Duration // counted from Freeze; negative means no timeout
	Lease   time.Duration // how long a freeze lasts without a Renew, even if this process hangs or dies
	By      string        // who asked, for logs
	Locks   *TaskLocks    // the lock table, for tasks that use locks
}

// Prepared is a task that is ready to be carried out. Thaw is called even if Freeze was never
// called.
type Prepared interface {
	// Freeze carries out the task. The text is for people, such as "12 processes". After an
	// error nothing is frozen, unless the error says that a part could not be thawed.
	Freeze(ctx context.Context) (text string, err error)

	// Renew renews the lease. The node calls it each time the leader has answered. Renew does not
	// block, and may be called at any time.
	Renew()

	// Thaw undoes the task, and returns when that is complete. It may be called at any time,
	// and more than once.
	Thaw() error

	// Done is closed when the task is over. A freeze is over when Freeze has failed, or when
	// everything is thawed. It thaws after a call of Thaw, at its deadline, when its lease runs
	// out, when its guard process is lost, or when a user thaws it on this host. A checkpoint or a
	// restart is over only after a call of Thaw, even if Freeze has failed.
	Done() <-chan struct{}

	// Err returns nil until Done is closed. After that, it may give more detail than Cause.
	Err() error

	// Cause says why Done was closed:
	//   - "asked": Thaw was called.
	//   - "deadline": the deadline passed.
	//   - "quorum": the lease ran out.
	//   - "guard": the guard was lost.
	//   - "local": a user thawed the freeze on this host.
	//   - "failed": Err gives the details.
	Cause() string
}

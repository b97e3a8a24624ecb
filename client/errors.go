package client

import "github.com/lockerd/lockerd/internal/holding/locker"

// The errors of this package. Test them with [errors.Is].
var (
	// ErrBusy is returned by Lock with Options.Try when another owner has the lock.
	ErrBusy = locker.ErrBusy

	// ErrTimeout is returned by Lock when Options.WaitLimit has passed.
	ErrTimeout = locker.ErrTimeout

	// ErrNoServer is returned when all tries that Options allow have failed. Either no server of
	// the list answered, or the answers were errors such as "no leader". If all servers refuse the
	// key, the client gives up sooner, with the same error.
	ErrNoServer = locker.ErrNoServer

	// ErrLost is returned by Unlock when the hold had ended already.
	ErrLost = locker.ErrLost

	// ErrUncertain is returned by Unlock when the hold has ended, but it is unknown whether this
	// Unlock ended it. This happens if the answer to the first release was lost, and the servers no
	// longer remember why the hold ended. Normally the first release did end it. A program whose
	// resource checks the fence at each write can treat ErrUncertain as success.
	ErrUncertain = locker.ErrUncertain

	// ErrUnconfirmed is returned by a Client or a Hold when the cluster has not confirmed a release
	// in time. The client goes on releasing in the background: see [Settle].
	ErrUnconfirmed = locker.ErrUnconfirmed

	// ErrSuspended wraps ErrLost. It means that the job that held the lock was saved to disk,
	// and that the cluster keeps the lock for this job.
	ErrSuspended = locker.ErrSuspended

	// ErrPaused wraps ErrBusy, and has its text. Nobody holds the lock, but its grants are stopped, as by lockctl pause or drain.
	// An error of Lock then says who has stopped them, and why. That question takes up to 1 s more.
	ErrPaused = locker.ErrPaused

	// ErrRefused is returned when the server refuses a request. The error's text gives the
	// server's reason.
	ErrRefused = locker.ErrRefused

	// ErrSuperseded is returned by Lock when another request with the same owner and request
	// id has replaced this one.
	ErrSuperseded = locker.ErrSuperseded

	// ErrSkipped is returned by Lock with Options.Once when another run has done the work.
	// If that run has ended without a success, the error is a [*RunFailedError] instead.
	ErrSkipped = locker.ErrSkipped

	// ErrReplaced is returned by Lock with Options.Newest. The error's text names the successor.
	ErrReplaced = locker.ErrReplaced

	// ErrCancelled is returned by Lock when lockctl cancel has dropped the request. The error's text names the user.
	ErrCancelled = locker.ErrCancelled

	// ErrStale is returned for a ticket whose reservation has ended, or is for another lock.
	ErrStale = locker.ErrStale

	// ErrDeadlock is returned by Lock with Options.FailOnDeadlock. The error's text lists the cycle.
	// [Client.Lock] returns it to a caller that would wait for its own hold, directly or in a cycle.
	ErrDeadlock = locker.ErrDeadlock

	// ErrUnsupported is returned when a request needs a feature that the server does not
	// have.
	ErrUnsupported = locker.ErrUnsupported

	// ErrClosed is returned after Close by the methods that take or release a lock.
	ErrClosed = locker.ErrClosed

	// ErrNoNode says that the cluster knows no node on the host of a process.
	ErrNoNode = locker.ErrNoNode
)

// RunFailedError is returned by Lock with Options.Once when the call is skipped because of a run that has failed, or
// has ended without a status. It does not match [ErrSkipped], because the work is not done. Its field Status has the
// status of that run, or 76 if it has no failing status.
type RunFailedError = locker.RunFailedError

// Loss says how a hold ended without Unlock. Its field Cause is one of the constants such as [CauseBroken], and By is the
// user who caused the loss, if the server knows. Its method String returns both, and GivesWay reports whether the cause is
// [CausePreempted] or [CauseDrained].
type Loss = locker.Loss

// Causes of a loss, as servers name them.
const (
	CauseLimit      = locker.CauseLimit      // the hold limit has passed
	CauseLease      = locker.CauseLease      // the lease could not be renewed
	CauseBroken     = locker.CauseBroken     // a user broke the lock
	CauseProcess    = locker.CauseProcess    // the process that owned the lock has ended
	CauseSuspended  = locker.CauseSuspended  // the job was saved to disk, and the cluster keeps the lock for it
	CauseOwner      = locker.CauseOwner      // another request of the same owner released the lock
	CauseReplaced   = locker.CauseReplaced   // a newer request with Options.Replace has come
	CauseUnreserved = locker.CauseUnreserved // the reservation or job of Options.Ticket has ended
	CauseFailover   = locker.CauseFailover   // no server has answered for most of the move-after of a lock rule, so another request may take the lock
	CausePreempted  = locker.CausePreempted  // a job gives way to a waiter with a higher priority
	CauseDrained    = locker.CauseDrained    // a job gives way to lockctl drain --move
	CauseUnknown    = locker.CauseUnknown    // the servers say that the hold has ended, but not why
)

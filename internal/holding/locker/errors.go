package locker

import (
	"errors"
	"fmt"
	"strings"

	"github.com/lockerd/lockerd/transport"
)

var (
	// ErrBusy is returned by Lock with Options.Try when another owner has the lock.
	ErrBusy = errors.New("the lock is busy")

	// ErrTimeout is returned by Lock when Options.WaitLimit has passed.
	ErrTimeout = errors.New("gave up waiting for the lock")

	// ErrNoServer is returned when all tries that Options allow have failed. Either no server of
	// the list answered, or the answers were errors such as "no leader". If all servers refuse the
	// key, the client gives up sooner, with the same error.
	ErrNoServer = errors.New("no lock server")

	// ErrLost is returned by Unlock when the hold had ended already.
	ErrLost = errors.New("the lock was lost")

	// ErrUncertain is returned by Unlock when the hold has ended, but it is unknown whether this
	// Unlock ended it. This happens if the answer to the first release was lost, and the servers no
	// longer remember why the hold ended. Normally the first release did end it. A program whose
	// resource checks the fence at each write can treat ErrUncertain as success.
	ErrUncertain = errors.New("the hold has ended, but it is unknown whether this release ended it")

	// ErrUnconfirmed is returned by a Client or a Hold when the cluster has not confirmed a release
	// in time. The client goes on releasing in the background: see [Settle].
	ErrUnconfirmed = errors.New("the lock servers have not confirmed the release yet")

	// ErrSuspended wraps ErrLost. It means that the job that held the lock was saved to disk,
	// and that the cluster keeps the lock for this job.
	ErrSuspended = fmt.Errorf("%w because its job was saved to disk", ErrLost)

	// ErrPaused wraps ErrBusy, and has its text. Nobody holds the lock, but its grants are stopped, as by lockctl pause or drain.
	ErrPaused = fmt.Errorf("%w", ErrBusy)

	// ErrRunning wraps ErrBusy, and has its text. The holder is the run whose result Options.Once would await without Options.Try.
	ErrRunning = fmt.Errorf("%w", ErrBusy)

	// ErrRefused is returned when the server refuses a request. The error's text gives the
	// server's reason.
	ErrRefused = errors.New("the lock server refused")

	// ErrSuperseded is returned by Lock when another request with the same owner and request
	// id has replaced this one.
	ErrSuperseded = errors.New("another request with the same owner and request id has replaced this one")

	// ErrSkipped is returned by Lock with Options.Once when another run has done the work.
	// If that run has ended without a success, the error is a [*RunFailedError] instead.
	ErrSkipped = errors.New("skipped")

	// ErrReplaced is returned by Lock with Options.Newest. The error's text names the successor.
	ErrReplaced = errors.New("replaced")

	// ErrCancelled is returned by Lock when lockctl cancel has dropped the request. The error's text names the user.
	ErrCancelled = errors.New("the request was cancelled")

	// ErrStale is returned for a ticket whose reservation has ended, or is for another lock.
	ErrStale = errors.New("the ticket is not valid")

	// ErrDeadlock is returned by Lock with Options.FailOnDeadlock. The error's text lists the cycle.
	// Package client also returns it to a caller that would wait for its own hold, directly or in a cycle.
	ErrDeadlock = errors.New("deadlock")

	// ErrUnsupported is returned when a request needs a feature that the server does not
	// have. Anchor also returns it with Options.TLS.
	ErrUnsupported = errors.New("not supported")

	// ErrClosed is returned after Close by the methods that take or release a lock.
	ErrClosed = errors.New("the locker is closed")
)

// RunFailedError is returned by Lock with Options.Once when the call is skipped because of a run that has failed, or
// has ended without a status. It does not match [ErrSkipped], because the work is not done.
type RunFailedError struct {
	Status uint8 // of that run, or 76 if it has no failing status
	text   string
}

func (e *RunFailedError) Error() string { return "skipped: " + e.text }

// errAgain marks errors after which the client tries the next server, or later the same server
// again.
var errAgain = errors.New("try another server")

type againError struct{ err error }

func (e *againError) Error() string        { return e.err.Error() }
func (e *againError) Unwrap() error        { return e.err }
func (e *againError) Is(target error) bool { return target == errAgain }

func again(format string, args ...any) error { return &againError{fmt.Errorf(format, args...)} }

// fromFault converts an error reply from a server to one of the errors above.
func fromFault(f *transport.Fault) error {
	shown := transport.Printable(f.Text) // the text may quote names that other users chose
	switch f.Word {
	case transport.WordNoLeader, transport.WordStopping, transport.WordTooMany, transport.WordOutOfOrder:
		return again("the server answered %w", f)
	case transport.WordTimeout:
		return ErrTimeout
	case transport.WordLost:
		if text, ok := strings.CutPrefix(shown, transport.SuspendedText); ok {
			return fmt.Errorf("%w: %s", ErrSuspended, text)
		}
		return fmt.Errorf("%w: %s", ErrLost, shown)
	case transport.WordSuperseded:
		return ErrSuperseded
	case transport.WordSkipped:
		return fmt.Errorf("%w: %s", ErrSkipped, shown)
	case transport.WordReplaced:
		return fmt.Errorf("%w: %s", ErrReplaced, shown)
	case transport.WordStale:
		return fmt.Errorf("%w: %s", ErrStale, shown)
	case transport.WordDeadlock:
		return fmt.Errorf("%w: %s", ErrDeadlock, shown)
	case transport.WordUnsupported:
		return fmt.Errorf("%w: %s", ErrUnsupported, shown)
	case transport.WordRefused:
		return fmt.Errorf("%w: %s", ErrRefused, shown)
	}
	return fmt.Errorf("%w: %w", ErrRefused, f)
}

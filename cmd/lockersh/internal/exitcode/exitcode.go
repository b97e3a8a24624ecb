package exitcode

import (
	"errors"
	"fmt"
	"syscall"

	"github.com/lockerd/lockerd/cmd/internal/nothread"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/threads"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/rules/request"
)

// Failure returns nil if err is nil. code is the exit status of lockersh, unless err has a status of its
// own: see [Failed].
func Failure(code int, err error) *keep.Failure {
	if err == nil {
		return nil
	}
	return &keep.Failure{Status: code, Err: err}
}

// IsSkipped reports whether another run with --once has taken the place of the call, with or without success.
func IsSkipped(err error) bool {
	return errors.Is(err, locker.ErrSkipped) || errors.As(err, new(*locker.RunFailedError))
}

// Of returns the exit status for an error of package locker.
func Of(err error) int {
	run, runFailed := errors.AsType[*locker.RunFailedError](err)
	switch {
	case runFailed:
		return int(run.Status)
	case err == nil:
		return 0
	case errors.Is(err, locker.ErrLost), errors.Is(err, locker.ErrStale), errors.Is(err, request.ErrGrantEnded):
		return Lost
	case errors.Is(err, locker.ErrReplaced):
		return Replaced
	case errors.Is(err, locker.ErrCancelled):
		return Cancelled
	case errors.Is(err, locker.ErrDeadlock):
		return Deadlock
	case errors.Is(err, locker.ErrBusy), errors.Is(err, locker.ErrTimeout):
		return TempFail
	case errors.Is(err, locker.ErrNoServer), errors.Is(err, locker.ErrRefused), errors.Is(err, locker.ErrUnsupported):
		return Unavailable
	}
	return Internal
}

// Exit statuses of lockersh itself. If sysexits(3) has a status for a case, lockersh uses it. Package
// holder has those for the end of a hold.
const (
	Usage        = request.StatusRefusedLine
	Unavailable  = holder.StatusUnavailable
	NoTasks      = threads.ExitStatus
	CannotCreate = 73
	TempFail     = options.StatusBusy
	Lost         = holder.StatusLost
	Deadlock     = 77
	Replaced     = 80
	Cancelled    = 81
	Internal     = 70
)

// Signalled is the error if a signal has ended the wait for the lock.
type Signalled syscall.Signal

func (s Signalled) Error() string { return syscall.Signal(s).String() }

// Misuse is the error for an invalid command line.
type Misuse struct{ Err error }

func (m Misuse) Error() string { return m.Err.Error() }

// Failed prints err, and returns code as the exit status. Two error types override code: Misuse
// gives Usage, and Signalled gives 128+n and prints nothing. If the signal is SIGINT and
// lockersh has a terminal, Failed ends lockersh with SIGINT instead of returning.
func Failed(code int, err error) int {
	switch err := err.(type) {
	case Signalled:
		if syscall.Signal(err) == syscall.SIGINT && job.HasTerminal() {
			job.Interrupt()
		}
		return 128 + int(err)
	case Misuse:
		fmt.Fprintf(outlet.Stderr(), "%%Error: %v; see lockersh -h\n", err)
		return Usage
	}
	fmt.Fprintln(outlet.Stderr(), "lockersh:", err)
	return code
}

// ErrInputEnded is the result of --stdio if the caller has given up its wait.
var ErrInputEnded = errors.New("the input has ended before the grant: --stdio holds the lock only until the line release, or the end of its input")

// ErrNoTasks is the error if the limit of tasks leaves no room for the job. Its command has not run.
var ErrNoTasks = errors.New("the command was not started: " + nothread.Advice)

// Busy is the error if lockersh has given up because others have the lock. It is not used if no
// server has answered, because --quiet and --busy-status must not hide a dead cluster.
type Busy struct{ Err error }

func (b Busy) Error() string { return b.Err.Error() }

// Unanswered explains a timeout for which no holder is to blame. Nodes without a leader close their
// ports, so lockersh cannot tell the causes apart.
func Unanswered(timeout error) error {
	return fmt.Errorf("%w: no lock server has answered; the servers may be overloaded, down, out of reach or without a majority: see lockctl status", timeout)
}

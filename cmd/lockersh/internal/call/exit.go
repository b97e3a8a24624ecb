package call

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/badstart"
	"github.com/lockerd/lockerd/internal/job"
)

// This file ends a call: it prints the error, and returns the exit status.
//
// If no server answers at the end of the command, a helper process reports its status later. The cluster may record the run
// as failed before that. By then, the calls that have waited for the result of --once have ended with 76. The run stays
// failed if the helper is killed, as at the end of a container or of a systemd unit. It also stays failed if the lock has
// failed over meanwhile, or its lease has run out.

// End records a failed call, prints why lockersh ends, as --quiet and --verbose allow, and returns the exit status.
func (s *Call) End(code int, err error) int {
	defer s.Files.Log.Close()
	if s.hasEmptiedOutput(err) {
		s.leaveSchedule()
		code, err = exitcode.CannotCreate, errEmptied
	}
	s.ReportFailure(code, err)
	if code == job.CodeNotFound && err == nil {
		s.explainNotFound()
	}
	start, notStarted := errors.AsType[*job.StartError](err)
	busy, isBusy := errors.AsType[exitcode.Busy](err)
	meetsItsJob := errors.Is(busy.Err, locker.ErrRunning) && !s.Opt.Verbose && !outlet.IsUsableTerminal(syscall.Stderr)
	isText := notStarted && errors.Is(err, syscall.ENOENT) && len(s.Command.Argv) == 1 && strings.Contains(start.Name, " ")
	switch {
	case errors.Is(err, locker.ErrSkipped):
		if s.Opt.Verbose {
			fmt.Fprintln(outlet.Stderr(), "lockersh:", err)
		}
		return 0
	case err == nil, meetsItsJob, s.Opt.SilentIfBusy && isBusy, s.Opt.Quiet && (isBusy || errors.Is(err, exitcode.ErrInputEnded)):
		return code
	case isText && s.File != nil:
		err = fmt.Errorf("%w; to run this text with a shell, put -c before it", err)
	case isText:
		err = fmt.Errorf("%w; to run this text with a shell, leave out --", err)
	case errors.Is(err, locker.ErrNoServer):
		err = fmt.Errorf("%w%s", err, s.localHint())
	}
	return exitcode.Failed(code, err)
}

// ReportUnreleased says that a release has failed within the given time.
func ReportUnreleased(names string, patience time.Duration, err error) {
	cause := err.Error()
	if errors.Is(err, context.DeadlineExceeded) {
		cause = "no lock server has answered within " + patience.String()
	}
	fmt.Fprintf(outlet.Stderr(), "lockersh: cannot release the lock %s: %s; the cluster will release it when it learns of the end of the command or of the lease\n", names, cause)
}

// NoteUnstarted returns the status for keep.GiveBack. If the command itself is the cause, the log gets the error.
func (s *Call) NoteUnstarted(l *locker.Locker, cause error) (status int) {
	notTheCommand := errors.Is(cause, job.ErrGateEnded) || errors.Is(cause, job.ErrExpired) || errors.Is(cause, syscall.EAGAIN)
	if !errors.As(cause, new(*job.StartError)) || notTheCommand {
		return 0
	}
	if s.Files.Log != nil {
		s.Files.Log.Begin(false)
		fmt.Fprintln(s.Command.Output, "lockersh:", cause)
		s.Files.Log.Report(l, ReleaseTime)
	}
	s.Outcome.accounted = true
	return job.StartCode(cause)
}

// explainNotFound adds the cause if a shell or env has called a script "not found" although it exists.
func (s *Call) explainNotFound() {
	if s.Opt.Exec || s.Opt.Batch != nil {
		return // these modes print the error of the start themselves
	}
	cause := badstart.OfScript(s.Opt.Program)
	if cause != "" {
		fmt.Fprintf(outlet.Stderr(), "lockersh: cannot run %q: %s\n", s.Opt.Program, cause)
	}
}

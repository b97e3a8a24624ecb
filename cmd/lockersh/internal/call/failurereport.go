package call

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/rules/request"
)

// This file reports a call that ends without running its job to the cluster, so that lockctl jobs lists it as failed.
//
// With --log, lockersh writes to the log file why a command cannot be started. If the command is not in PATH, or the log
// file cannot be opened, the job fails without waiting for the lock.

// FailureReportTime is how long the report of a failed call may delay the exit.
const FailureReportTime = 1800 * time.Millisecond

// The cluster sees the death of a call only while the call has a request. So the withdrawal of a request carries the
// failure. If the result is not known by then, the call is away: it counts as a lost waiter until it asks again, or
// has reported its result.
//
// A withdrawal over a new connection sends FAIL first. A node without a leader keeps a failure for the next leader, as
// it keeps the withdrawal, unless it already keeps 32,768 commands. It drops the note of a lost waiter after 50
// minutes, because the table would no longer know whether that waiter has succeeded through another node.
//
// With --once, a call that would have been skipped has not failed. The call's own unused grant does not count as such a
// run.
const (
	awayReason = "the call has left the queue without a run: it waits for tasks, or was killed"
	awayTime   = time.Second // how long the note, or its end, may delay the call
)

// Outcome is what the exit of lockersh must know of the attempts before it. All copies of a Call share it.
type Outcome struct {
	asker      *locker.Locker // of the latest request, or nil
	away       *locker.Locker // has the note that the call is away; nil if there is none
	accounted  bool           // a hold, our own or an outer one, has the result, or the call has sent its report
	Unrestored bool           // the latest attempt could not restore the job
	GaveWay    bool           // the job waits to continue, and the cluster keeps its run open until it does so anywhere

	// CallerLeft says that the caller of --stdio has stopped waiting. CallerStatus is 0 unless that is a failure.
	CallerLeft   bool
	CallerStatus int
}

// Leave notes that the call is away. It must come before the call gives the grant of l back.
func (c *Outcome) Leave(l *locker.Locker) {
	ctx, cancel := context.WithTimeout(context.Background(), awayTime)
	defer cancel()
	l.NoteAway(ctx, awayReason)
	c.noteAway(l)
}

// LeaveIfNew is Leave before ReleaseNew, which gives no earlier hold back.
func (c *Outcome) LeaveIfNew(l *locker.Locker, earlier []uint64) {
	if !slices.Contains(earlier, l.Fence()) {
		c.Leave(l)
	}
}

// noteAway replaces the note of an earlier request by that of l.
func (c *Outcome) noteAway(l *locker.Locker) {
	if c.away != l {
		c.comeBack()
	}
	c.away = l
}

// comeBack ends the note, because the cluster has a request of the call again, or its result.
func (c *Outcome) comeBack() {
	if c.away == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), awayTime)
	defer cancel()
	c.away.ComeBack(ctx)
	c.away = nil
}

// GiveBack releases a grant that the call cannot use. If status is 0, ReportFailure must follow.
func (c *Outcome) GiveBack(l *locker.Locker, status int) {
	if status == 0 {
		c.Leave(l)
	}
	giveBack(l, status)
}

// asCause returns the cause with which err ends a wait. It is err itself if the call has not failed.
func (s *Call) asCause(err error) error {
	status, reason := s.DescribeFailure(exitcode.Of(err), err)
	if status == 0 {
		return err
	}
	return &locker.Failure{Err: err, Status: uint8(status), Reason: reason}
}

// Undecided is the cause for a wait that ends before the result of the call is known.
var Undecided = &locker.Failure{Err: context.Canceled, Reason: awayReason}

// ReportFailure tells the cluster if lockersh ends without having run its job. The user gets the error itself, so
// a report that fails adds no second line.
func (s *Call) ReportFailure(code int, err error) {
	if len(s.Request.Locks) == 0 && errors.Is(err, locker.ErrStale) {
		s.Request.Locks = []string{request.StaleTicketLock}
	}
	switch {
	case s.Opt.List, s.Opt.Release, s.Outcome.accounted:
		return
	case errors.As(err, new(exitcode.Misuse)) && s.Outcome.asker == nil: // after a request, the hold has the status
		_ = sendInTime(s.sendRefusal)
		return
	case len(s.Request.Locks) == 0:
		return
	}
	status, reason := s.DescribeFailure(code, err)
	if reason == "" {
		if !errors.Is(err, locker.ErrNoServer) && !errors.Is(err, exitcode.ErrInputEnded) { // after these, the job may have failed
			s.Outcome.comeBack()
		}
		return
	}
	s.Outcome.accounted = true
	if s.Files.Log != nil && errors.As(err, new(*job.StartError)) {
		s.Files.Log.Note(err)
	}
	unsent := sendInTime(func(ctx context.Context) error { return s.sendFailure(ctx, uint8(status), reason) })
	if unsent == nil {
		s.Outcome.comeBack()
	}
}

// sendInTime gives up on a report after FailureReportTime.
func sendInTime(send func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), FailureReportTime)
	defer cancel()
	sent := make(chan error, 1)
	go func() { // the start of a local server, or a key file that hangs, ignores ctx; the exit ends this goroutine
		sent <- send(ctx)
	}()
	select {
	case err := <-sent:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *Call) sendFailure(ctx context.Context, status uint8, reason string) (err error) {
	l := s.Outcome.asker
	if l == nil {
		l, err = locker.New(s.Request)
	}
	if err != nil {
		return err
	}
	return l.ReportFailure(ctx, status, reason)
}

// isWatchedCtrlC is false for a job with --job, because nobody may be watching its terminal.
func (s *Call) isWatchedCtrlC(sig exitcode.Signalled) bool {
	return syscall.Signal(sig) == syscall.SIGINT && s.Request.Job.Name == "" && job.HasTerminal()
}

// DescribeFailure returns the arguments of locker.Locker.ReportFailure, or no reason if there is nothing to report.
// Everybody may read the reason, so it has no words of the command line.
func (s *Call) DescribeFailure(code int, err error) (status int, reason string) {
	sig, isSignal := errors.AsType[exitcode.Signalled](err)
	switch {
	case err == nil && s.Outcome.Unrestored && code == exitcode.TempFail:
		return code, "its checkpoint cannot be restored on this host"
	case err == nil, errors.As(err, new(exitcode.Misuse)), errors.Is(err, locker.ErrNoServer):
		return 0, ""
	case errors.Is(err, errEmptied):
		return code, "the shell of a skipped call has emptied the output file"
	case exitcode.IsSkipped(err), errors.Is(err, locker.ErrReplaced), errors.Is(err, locker.ErrCancelled):
		return 0, ""
	case s.Outcome.CallerStatus != 0:
		return s.Outcome.CallerStatus, "its caller has died during the wait"
	case s.Outcome.CallerLeft: // the node may have seen the end of the process first, and then counts the waiter as lost
		return 0, "cancelled"
	case errors.Is(err, exitcode.ErrInputEnded):
		return 0, ""
	case errors.As(err, new(exitcode.Busy)): // --try is a skip, and the server records the end of --timeout
		return 0, ""
	case isSignal && (s.Outcome.GaveWay || s.Opt.Success.Has(128+int(sig)) || s.isWatchedCtrlC(sig)):
		return 0, "cancelled"
	case isSignal:
		return 128 + int(sig), "a signal has ended the wait"
	case errors.As(err, new(*job.StartError)):
		return code, "the command cannot be started"
	case errors.Is(err, locker.ErrRefused), errors.Is(err, locker.ErrUnsupported), errors.Is(err, locker.ErrDeadlock):
		return code, "the cluster has refused the request"
	case errors.Is(err, locker.ErrStale):
		return code, "its ticket is not valid"
	case code == exitcode.CannotCreate:
		return code, "its log or another file does not open"
	}
	return code, "lockersh has failed before the command"
}

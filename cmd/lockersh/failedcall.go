package main

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/rules/request"
	"github.com/lockerd/lockerd/job"
	"github.com/lockerd/lockerd/pidprobe"
)

// failureReportTime is how long the report of a failed call may delay the exit.
const failureReportTime = 1800 * time.Millisecond

// callState is what the exit of lockersh must know of the attempts before it. All copies of a runState share it.
type callState struct {
	asker      *client.Locker // of the latest request, or nil
	accounted  bool           // a hold, our own or an outer one, has the result
	unrestored bool           // the latest attempt could not restore the job
	gaveWay    bool           // the job waits to continue, and the cluster keeps its run open until it does so anywhere

	// callerLeft says that the caller of --stdio has stopped waiting. callerStatus is 0 unless that is a failure.
	callerLeft   bool
	callerStatus int
}

// reportFailure tells the cluster if lockersh ends without having run its job. The user gets the error itself, so
// a report that fails adds no second line.
func (s *runState) reportFailure(code int, err error) {
	if len(s.locker.Locks) == 0 && errors.Is(err, client.ErrStale) {
		s.locker.Locks = []string{request.StaleTicketLock}
	}
	if s.opt.List || s.opt.Release || s.call.accounted || len(s.locker.Locks) == 0 {
		return
	}
	status, reason := s.describeFailure(code, err)
	if reason == "" {
		return
	}
	if s.log != nil && errors.As(err, new(*job.StartError)) {
		fmt.Fprintln(s.log.file, "lockersh:", err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), failureReportTime)
	defer cancel()
	go func() { // the start of a local server, or a key file that hangs, ignores ctx; the exit ends this goroutine
		defer cancel()
		_ = s.sendFailure(ctx, uint8(status), reason)
	}()
	<-ctx.Done()
}

func (s *runState) sendFailure(ctx context.Context, status uint8, reason string) (err error) {
	l := s.call.asker
	if l == nil {
		l, err = client.New(s.locker)
	}
	if err != nil {
		return err
	}
	return l.ReportFailure(ctx, status, reason)
}

// describeFailure returns the arguments of client.Locker.ReportFailure, or no reason if there is nothing to report.
// Everybody may read the reason, so it has no words of the command line.
func (s *runState) describeFailure(code int, err error) (status int, reason string) {
	sig, isSignal := errors.AsType[signalled](err)
	switch {
	case err == nil && s.call.unrestored && code == exitTempFail:
		return code, "its checkpoint cannot be restored on this host"
	case err == nil, errors.As(err, new(misuse)), errors.Is(err, client.ErrNoServer):
		return 0, ""
	case errors.Is(err, client.ErrSkipped), errors.Is(err, client.ErrReplaced), errors.Is(err, client.ErrCancelled):
		return 0, ""
	case s.call.callerStatus != 0:
		return s.call.callerStatus, "its caller has died during the wait"
	case s.call.callerLeft: // the node may have seen the end of the process first, and then counts the waiter as lost
		return 0, "cancelled"
	case errors.Is(err, errInputEnded):
		return 0, ""
	case errors.As(err, new(busy)): // --try is a skip, and the server records the end of --timeout
		return 0, ""
	case isSignal && (s.call.gaveWay || s.opt.Success.Has(128+int(sig)) || syscall.Signal(sig) == syscall.SIGINT && job.HasTerminal()):
		return 0, "cancelled"
	case isSignal:
		return 128 + int(sig), "a signal has ended the wait"
	case errors.As(err, new(*job.StartError)):
		return code, "the command cannot be started"
	case errors.Is(err, client.ErrRefused), errors.Is(err, client.ErrUnsupported), errors.Is(err, client.ErrDeadlock):
		return code, "the cluster has refused the request"
	case errors.Is(err, client.ErrStale):
		return code, "its ticket is not valid"
	case code == exitCannotCreate:
		return code, "its log or another file does not open"
	}
	return code, "lockersh has failed before the command"
}

// noteCallersEnd is called when the input of --stdio has ended before the grant. It notes nothing if the kernel does
// not tell how the caller has ended. Without a job name, only a kill counts, because that shows without a wait.
func (c *callState) noteCallersEnd(in *input, caller pidprobe.Process) {
	if in.released || !in.named && !wasKilled(in.caller) {
		c.callerLeft = true
		return
	}
	in.caller.AwaitExiting(callerSleepTime, callerExitTime)
	status, known := in.caller.Status(exitPatience)
	c.callerLeft = known || pidprobe.Check(caller) == pidprobe.Alive
	isCtrlC := status == 128+int(syscall.SIGINT)
	if !in.success.Has(status) && !isCtrlC {
		c.callerStatus = status
	}
}

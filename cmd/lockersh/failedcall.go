package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/conn/lockers"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/rules/request"
	"github.com/lockerd/lockerd/pidprobe"
)

// failureReportTime is how long the report of a failed call may delay the exit.
const failureReportTime = 1800 * time.Millisecond

// The cluster sees the death of a call only while the call has a request. So the withdrawal of a request carries the
// failure. If the result is not known by then, the call is away: it counts as a lost waiter until it asks again, or
// has reported its result.
const (
	awayReason = "the call has left the queue without a run: it waits for tasks, or was killed"
	awayTime   = time.Second // how long the note, or its end, may delay the call
)

// callState is what the exit of lockersh must know of the attempts before it. All copies of a runState share it.
type callState struct {
	asker      *client.Locker // of the latest request, or nil
	away       *client.Locker // has the note that the call is away; nil if there is none
	accounted  bool           // a hold, our own or an outer one, has the result, or the call has sent its report
	unrestored bool           // the latest attempt could not restore the job
	gaveWay    bool           // the job waits to continue, and the cluster keeps its run open until it does so anywhere

	// callerLeft says that the caller of --stdio has stopped waiting. callerStatus is 0 unless that is a failure.
	callerLeft   bool
	callerStatus int
}

// leave notes that the call is away. It must come before the call gives the grant of l back.
func (c *callState) leave(l *client.Locker) {
	ctx, cancel := context.WithTimeout(context.Background(), awayTime)
	defer cancel()
	lockers.NoteAway(ctx, l, awayReason)
	c.noteAway(l)
}

// leaveIfNew is leave before releaseNew, which gives no earlier hold back.
func (c *callState) leaveIfNew(l *client.Locker, earlier []uint64) {
	if !slices.Contains(earlier, l.Fence()) {
		c.leave(l)
	}
}

// noteAway replaces the note of an earlier request by that of l.
func (c *callState) noteAway(l *client.Locker) {
	if c.away != l {
		c.comeBack()
	}
	c.away = l
}

// comeBack ends the note, because the cluster has a request of the call again, or its result.
func (c *callState) comeBack() {
	if c.away == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), awayTime)
	defer cancel()
	lockers.ComeBack(ctx, c.away)
	c.away = nil
}

// giveBack releases a grant that the call cannot use. If status is 0, reportFailure must follow.
func (c *callState) giveBack(l *client.Locker, status int) {
	if status == 0 {
		c.leave(l)
	}
	giveBack(l, status)
}

// asCause returns the cause with which err ends a wait. It is err itself if the call has not failed.
func (s *runState) asCause(err error) error {
	status, reason := s.describeFailure(exitStatus(err), err)
	if status == 0 {
		return err
	}
	return &lockers.Failure{Err: err, Status: uint8(status), Reason: reason}
}

// undecided is the cause for a wait that ends before the result of the call is known.
var undecided = &lockers.Failure{Err: context.Canceled, Reason: awayReason}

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
		if !errors.Is(err, client.ErrNoServer) && !errors.Is(err, errInputEnded) { // after these, the job may have failed
			s.call.comeBack()
		}
		return
	}
	s.call.accounted = true
	if s.log != nil && errors.As(err, new(*job.StartError)) {
		fmt.Fprintln(s.log.file, "lockersh:", err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), failureReportTime)
	defer cancel()
	sent := make(chan error, 1)
	go func() { // the start of a local server, or a key file that hangs, ignores ctx; the exit ends this goroutine
		sent <- s.sendFailure(ctx, uint8(status), reason)
	}()
	select {
	case err := <-sent:
		if err == nil {
			s.call.comeBack()
		}
	case <-ctx.Done():
	}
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
	case errors.Is(err, errEmptied):
		return code, "the shell of a skipped call has emptied the output file"
	case isSkipped(err), errors.Is(err, client.ErrReplaced), errors.Is(err, client.ErrCancelled):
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

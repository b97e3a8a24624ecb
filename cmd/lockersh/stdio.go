package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/host/pidfd"
	"github.com/lockerd/lockerd/internal/job"
)

// errInputEnded is the result of --stdio if the caller has given up its wait.
var errInputEnded = errors.New("the input has ended before the grant: --stdio holds the lock only until the line release, or the end of its input")

// holdForCaller carries out --stdio: it holds the lock until the line "release", or until its input ends.
//
// The hold names the calling process, and this process has its anchor. So on a host with a node, the
// death of only one of the two frees nothing. But then only our release ends the hold of a caller that
// lives on, so lockersh stays until the cluster has confirmed it: see awaitSettlement.
func holdForCaller(s *runState) (code int, err error) {
	c := s.joinCaller()
	signals, caller, in := c.signals, c.caller.Process, c.in
	s.locker.Hooks.Untied = func(cause string) {
		// Programs usually give --quiet, so this warning ignores it.
		fmt.Fprintf(stderr, "lockersh: if lockersh is killed, its lock stays held: no node watches it, and %s; give --lease, or run an agent on this host\n", cause)
	}
	l, err := c.newLocker(s.callerRequest())
	if err != nil {
		return exitUsage, misuse{err}
	}
	code, err = s.awaitLock(l, signals, in.ended, nil)
	if in.hasEnded() {
		if err == nil && !in.hasLastLine() {
			s.call.leave(l)
		}
		if err == nil {
			release(l)
		}
		s.call.noteCallersEnd(in, caller)
		return exitCancelled, errInputEnded
	}
	if errors.As(err, new(signalled)) {
		stopsToo := in.endsWithin(callerStopTime)
		if stopsToo {
			s.call.noteCallersEnd(in, caller)
		}
	}
	if err != nil {
		return code, err
	}
	mount, f := s.refreshForCaller(l, signals, in)
	if f != nil {
		s.call.giveBack(l, f.RunStatus())
		if errors.Is(f.Err, errInputEnded) {
			s.call.noteCallersEnd(in, caller)
		}
		return f.Status, f.Err
	}
	anchor, endAnchor := c.newAnchor()
	defer endAnchor()
	hold := keep.NewHold(context.Background(), l, anchor)
	f = keep.LossBeforeStart(l)
	if f != nil {
		s.call.giveBack(l, 0)
		return f.Status, f.Err
	}
	if c.caller.hasEnded() {
		s.call.giveBack(l, 0)
		return exitLost, fmt.Errorf("process %d, which has started lockersh, has ended", caller.PID)
	}
	s.tellOutlook(l, mount, hold.LacksNode())
	c.emit(s.granted(l.Grant(), l.Ticket(), tokenOf(s.ownHold(l, s.locker.PID))))
	return c.keep(hold, s.callerFrontend(l, signals, in, mount)).Status, nil
}

// lendToCaller is holdForCaller for --reentrant, if an outer lockersh has the hold g.
func (s *runState) lendToCaller(g client.Grant) int {
	c := s.joinCaller()
	e := s.granted(g, "", s.lender)
	e.Shared, e.WaitMS = s.locker.Shared, s.waitLeft()
	c.emit(e)
	<-c.in.ended
	c.emit(event{Event: "released"})
	return 0
}

// waitLeft returns how many milliseconds the call may still wait, or nil if it has no limit.
func (s *runState) waitLeft() *int64 {
	var left int64
	switch {
	case s.locker.Try:
	case s.locker.WaitLimit > 0:
		left = max(s.locker.WaitLimit-time.Since(s.waitBegan), 0).Milliseconds()
	default:
		return nil
	}
	return &left
}

// joinCaller opens the session, and makes the request name the caller.
func (s *runState) joinCaller() *session {
	c := s.session
	c.open()
	c.caller.nameIn(&s.locker)
	c.in.success, c.in.caller = s.opt.Success, c.caller.exit
	c.in.named = s.isNamed()
	return c
}

// leaveCallersGroup keeps the caller's signals from ending or stopping lockersh. It returns the signals
// that still arrive, such as a service manager's TERM to all processes of the service.
func leaveCallersGroup() chan os.Signal {
	signals := job.Notify()
	signal.Ignore(syscall.SIGPIPE)
	hasJob.Store(true)
	if !isUsableTerminal(syscall.Stdin) {
		signal.Ignore(syscall.SIGTSTP, syscall.SIGTTIN, syscall.SIGTTOU)
		_, _ = unix.Setsid() // it fails only if lockersh already leads a group of its own
	}
	return signals
}

// tellCaller prints the holder's news as events.
func (s *runState) tellCaller(t holder.Tell) {
	switch t.News {
	case holder.LockEnding:
		s.session.emit(event{Event: "ending", Cause: t.Loss.Cause, By: t.Loss.By})
	case holder.LockLost:
		s.session.emit(event{Event: "lost", Cause: t.Loss.Cause, By: t.Loss.By})
	case holder.LockReleased:
		s.session.emit(event{Event: "released", Cause: t.Loss.Cause, By: t.Loss.By})
	case holder.ReleaseFailed:
		message := fmt.Sprint("no server has confirmed the release: ", t.Err)
		if errors.Is(t.Err, context.DeadlineExceeded) {
			message = fmt.Sprintf("no server has confirmed the release within %v; lockersh keeps trying", t.Patience)
		}
		s.session.emit(event{Event: "unconfirmed", Message: message})
	case holder.FlushFailed:
		s.session.emit(event{Event: "error", Message: flushFailure(t.Err)})
	case holder.WritesPending:
		s.session.emit(event{Event: "error", Message: writesPending})
	case holder.SignalIgnored:
		if isUsableTerminal(syscall.Stdin) {
			s.notice("--stdio keeps the lock until its input ends: press Ctrl-D")
		}
	}
}

// reportDenial tells the caller why it does not get the lock, unless err is nil.
func (s *runState) reportDenial(err error) {
	if err != nil {
		s.session.emit(event{Event: "denied", Outer: s.lender, Cause: denialCause(err), Message: err.Error()})
	}
}

// input is the standard input of --stdio. Its other fields may be read after ended is closed.
type input struct {
	ended     chan struct{}
	turn      chan struct{} // gets a value at turnLine; nil unless the call waits for that
	status    uint8
	hasStatus bool
	released  bool // by the line release
	unused    bool // by closeLine
	success   holder.Statuses
	caller    *pidfd.Exit
	named     bool // the job has a name, given or implied, so the death of its caller is a failure
}

func newInput(isBehind bool) *input {
	in := &input{ended: make(chan struct{})}
	if isBehind {
		in.turn = make(chan struct{}, 1)
	}
	return in
}

// readInput starts the goroutine that reads the input to its end. An error counts as the end: a
// socket is reset if the caller ends without having read all events.
func readInput(isBehind bool) *input {
	in := newInput(isBehind)
	go func() {
		defer close(in.ended)
		r := bufio.NewReaderSize(os.Stdin, maxInputLine)
		if isBehind {
			in.readTurn(r)
		}
		in.read(r, emitError)
	}()
	return in
}

// An interpreter closes its pipes some time before it exits. So the release of a named job waits for that exit,
// but only briefly for a caller that sleeps, as in a wait for lockersh.
const (
	callerSleepTime = 200 * time.Millisecond
	callerExitTime  = 2 * time.Second
)

func (in *input) result() holder.InputEnded {
	if in.unused {
		return holder.InputEnded{Unused: true}
	}
	saidNothing := !in.released && !in.hasStatus
	if saidNothing && in.named {
		in.caller.AwaitExiting(callerSleepTime, callerExitTime)
	}
	died := saidNothing && hasDied(in.caller, in.success)
	return holder.InputEnded{Died: died, Status: int(in.status), HasStatus: in.hasStatus, Accepted: in.success.Has(int(in.status))}
}

// callerStopTime is how long a caller may take to stop after a signal that has reached lockersh too, as from a service manager.
const callerStopTime = time.Second

func (in *input) endsWithin(limit time.Duration) bool {
	select {
	case <-in.ended:
		return true
	case <-time.After(limit):
		return false
	}
}

// hasLastLine reports whether the caller has ended the input with a line, and so on purpose.
func (in *input) hasLastLine() bool { return in.released || in.unused }

func (in *input) hasEnded() bool {
	select {
	case <-in.ended:
		return true
	default:
		return false
	}
}

// end is for an input that only one goroutine at a time feeds. It may be repeated.
func (in *input) end() {
	if !in.hasEnded() {
		close(in.ended)
	}
}

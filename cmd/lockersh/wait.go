package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/conn/lockers"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// busy is the error if lockersh has given up because others have the lock. It is not used if no
// server has answered, because --quiet and --busy-status must not hide a dead cluster.
type busy struct{ error }

var errShepherdEnded = errors.New("the process that waited to execute the command has been killed")

// setHooks installs the client hooks that report events during the wait for the lock.
func (s *runState) setHooks() {
	s.openChannels()
	s.locker.Hooks.KeyRefused = func(err error) {
		s.notice("the cluster refuses the key of this job, which holds %s: %v; put the current key into the job's key file", s.shownNames(), err)
	}
	switch {
	case s.opt.Verbose && (s.opt.PrintEnv || s.opt.Stdio):
		s.locker.Verbose = stderr // a program reads standard output
	case s.opt.Verbose:
		s.locker.Verbose = stdout
	case !s.opt.Quiet && !s.opt.Local:
		report := s.retryFilter(isUsableTerminal(syscall.Stderr))
		s.locker.Hooks.Retry = func(delay time.Duration, err error) {
			if report(time.Now()) {
				s.notice("no lock server yet: %v; trying again in %v s%s", err, delay.Round(time.Millisecond).Seconds(), s.localHint())
			}
		}
	}
}

// openChannels makes the channels for one request.
func (s *runState) openChannels() {
	s.queued, s.inLine, s.deadlock = make(chan int, 1), make(chan int, 1), make(chan string, 1)
	s.locker.Hooks.Place = func(n int) {
		s.call.comeBack()
		offer(s.queued, n)
		offer(s.inLine, n)
	}
	s.locker.Hooks.Deadlock = func(cycle string) { offer(s.deadlock, cycle) }
}

// offer sends a value if the channel has room.
func offer[T any](c chan<- T, v T) {
	select {
	case c <- v:
	default:
	}
}

// withWaitLimit returns a context that ends after the time of --timeout, if there is one.
func withWaitLimit(limit time.Duration) (context.Context, context.CancelFunc) {
	if limit == 0 {
		return context.WithCancel(context.Background())
	}
	return context.WithTimeoutCause(context.Background(), limit, client.ErrTimeout)
}

// awaitLock waits for the lock. It gives up when a signal arrives, or when the process that waits to
// execute the command dies. The channel "killed" is closed at that death, and is nil if there is no
// such process. If awaitLock gives up, it releases a grant that has already arrived. It keeps a hold
// that an earlier lockersh took; "earlier" lists the fences of such holds (see releaseNew).
func (s *runState) awaitLock(l *client.Locker, signals <-chan os.Signal, killed <-chan struct{}, earlier []uint64) (code int, err error) {
	s.call.asker = l
	if !s.session.isShared() { // there it would wait for the other calls too
		defer func() { awaitWithdrawal(err) }()
	}
	var observers sync.WaitGroup
	defer observers.Wait()
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	if s.opt.Verbose {
		observers.Go(func() {
			select {
			case <-s.queued:
				told := s.explainWait(ctx, l)
				look := func() []api.Why { return s.describeLocks(ctx, l) }
				followWait(ctx, l.User(), told, look, func(line string) { fmt.Fprintln(stderr, "lockersh: waiting:", line) })
			case <-ctx.Done():
			}
		})
	} else if !s.opt.Quiet && isUsableTerminal(syscall.Stderr) {
		observers.Go(func() { s.announceWait(ctx, l) })
	}
	if !s.opt.Quiet && !s.opt.Local {
		observers.Go(func() { s.watchHolders(ctx, l, s.opt.Verbose || isUsableTerminal(syscall.Stderr)) })
		observers.Go(func() { s.watchDrain(ctx, l) })
	}
	if !s.opt.Local {
		observers.Go(func() { s.syncForKilledHolders(ctx, l) })
	}
	if s.opt.Process > 0 {
		observers.Go(func() {
			if err := s.watchOwnHolds(ctx, l, earlier); err != nil {
				cancel(s.asCause(err))
			}
		})
	}
	if len(s.enclosing) > 0 {
		observers.Go(func() { s.watchEnclosing(ctx, l) })
	}
	if len(s.outer) > 0 {
		observers.Go(func() {
			if err := s.watchDeadlock(ctx); err != nil {
				cancel(s.asCause(err))
			}
		})
	}
	answer := make(chan error, 1)
	go func() { answer <- s.lock(ctx, l) }()
	giveUp := func(cause error) {
		if len(earlier) > 0 {
			// An earlier lockersh took the lock for this process with the same request id, so
			// cancelling the request could end that hold. Wait for the answer first: it is
			// probably on its way.
			select {
			case err := <-answer:
				answer <- err
			case <-time.After(anchorTime):
			}
		}
		cancel(cause)
		isGranted := <-answer == nil
		mayHaveFailed := errors.As(cause, new(*lockers.Failure))
		switch {
		case isGranted && mayHaveFailed:
			s.call.leaveIfNew(l, earlier)
		case cause == undecided:
			s.call.noteAway(l)
		}
		if isGranted {
			releaseNew(l, earlier)
		}
	}
	select {
	case err := <-answer:
		switch {
		case err == nil:
			s.call.comeBack()
		case errors.Is(err, client.ErrBusy) && s.opt.Verbose:
			s.explainWait(ctx, l)
		case errors.Is(err, client.ErrBusy), isSkipped(err):
			s.reportStuck(ctx, l)
		case errors.Is(err, client.ErrTimeout) && l.InQueue():
			s.reportStuck(ctx, l)
			return s.opt.BusyStatus, s.gaveUp(l, namingHolder(l, err))
		case errors.Is(err, client.ErrTimeout):
			err = unanswered(err)
		}
		if errors.Is(err, client.ErrBusy) {
			return s.opt.BusyStatus, s.gaveUp(l, err)
		}
		return exitStatus(err), err
	case sig := <-signals:
		err := signalled(sig.(syscall.Signal))
		if s.opt.Stdio { // the caller may stop too, and then decides
			giveUp(undecided)
		} else {
			giveUp(s.asCause(err))
		}
		return 0, err
	case <-killed:
		if s.opt.Stdio && s.session.in.hasLastLine() {
			giveUp(nil)
		} else {
			giveUp(undecided)
		}
		if sig := delayedSignal(signals); sig != 0 {
			return 0, signalled(sig)
		}
		return exitInternal, errShepherdEnded
	}
}

// settleTime is how long lockersh stays after a failed request, so that the client can withdraw it.
const settleTime = 2 * time.Second

// awaitWithdrawal returns at once unless the cluster has yet to confirm a withdrawal. It says so,
// unless the error of the request already reports that no server answers.
func awaitWithdrawal(err error) {
	ctx, cancel := context.WithTimeout(context.Background(), settleTime)
	defer cancel()
	if client.Settle(ctx) != nil && !errors.Is(err, client.ErrNoServer) && !errors.Is(err, client.ErrTimeout) {
		fmt.Fprintln(stderr, "lockersh: no server has confirmed that the request is withdrawn; if the lock stays busy, see lockctl why")
	}
}

// ownerTime is the timeout for asking who holds the lock, after lockersh has given up waiting.
const ownerTime = 500 * time.Millisecond

// gaveUp returns the error for a busy lock, with the slots in use and the holder's reason.
func (s *runState) gaveUp(l *client.Locker, err error) busy {
	switch {
	case errors.Is(err, client.ErrPaused):
		return busy{fmt.Errorf("%w; see lockctl pauses", err)}
	case s.locker.Divide != 0 || s.opt.Ticket != "" && s.divides():
		// The lock's holder and its free slots would mislead: a part competes only with other parts.
		cause := client.ErrBusy
		if errors.Is(err, client.ErrTimeout) {
			cause = client.ErrTimeout
		}
		return busy{fmt.Errorf("%w: other parts of the same hold are in the way, or its slots are stopped; see lockctl why %s", cause, explain.Argument(l.LockName()))}
	case s.opt.Quiet:
		return busy{err}
	}
	ctx, cancel := context.WithTimeout(context.Background(), explainTime)
	defer cancel()
	look := func(name string) (api.Why, error) { return l.Why(ctx, name) }
	return busy{fmt.Errorf("%w%s", err, firstObstacle(s.locker.Locks, l.User(), look))}
}

// firstObstacle returns the obstacle of the first lock that is held, or else of the first one with stopped or kept slots.
// A held pool that has idle slots may not be in the way at all, so the next held locks then follow by name.
func firstObstacle(locks []string, owner string, look func(name string) (api.Why, error)) (text string) {
	const maxHeld = 4
	held := 0
	for _, name := range locks {
		why, err := look(name)
		switch {
		case err != nil:
			return text
		case why.Holds == 0:
			text = cmp.Or(text, obstacle(why, owner))
			continue
		case held == 0:
			text = obstacle(why, owner)
		case len(why.Holders) > 0:
			text += fmt.Sprintf("; %s is held by %s%s", explain.Name(why.Lock), explain.Name(why.Holders[0].Owner), obstacle(why, owner))
		}
		held++
		hasIdleSlots := why.Used > 0 && why.Used < why.Slots
		if !hasIdleSlots || held == maxHeld {
			break
		}
	}
	return text
}

// namingHolder adds the owner of the lock to the error of a wait that took too long. It asks the
// server for the current owner, because the lock may have changed hands during the wait.
func namingHolder(l *client.Locker, err error) error {
	ctx, cancel := context.WithTimeout(context.Background(), ownerTime)
	defer cancel()
	owner, unknown := l.Owner(ctx)
	if owner == "" && unknown == nil && !strings.HasPrefix(l.WaitedFor(), "(") { // a pause has a name in parentheses
		return fmt.Errorf("%w: it has no holder; the wait began behind %s", err, transport.Printable(l.WaitedFor()))
	}
	if owner != "" {
		return fmt.Errorf("%w: held by %s", err, transport.Printable(owner))
	}
	return fmt.Errorf("%w: held by %s when the wait began", err, transport.Printable(l.WaitedFor()))
}

// delayedSignal is called when the process that waited to execute the command has ended. A
// signal from the terminal may have ended it, and lockersh may get the same signal a moment
// later. So delayedSignal waits for signalLag, and returns the signal, or 0 if none comes.
func delayedSignal(signals <-chan os.Signal) syscall.Signal {
	select {
	case sig := <-signals:
		return sig.(syscall.Signal)
	case <-time.After(signalLag):
		return 0
	}
}

// explainTime is the timeout for asking why the lock is not granted (--verbose).
const explainTime = 2 * time.Second

// explainWait prints why the lock is not granted. It uses standard error, because on standard
// output --verbose prints only the lines that IPC::Locker prints, and scripts may parse them.
func (s *runState) explainWait(ctx context.Context, l *client.Locker) (told []api.Why) {
	told = s.describeLocks(ctx, l)
	for _, why := range told {
		for _, line := range explain.Lines(why, func(owner string) bool { return owner == l.User() }) {
			fmt.Fprintln(stderr, "lockersh:", line)
		}
	}
	return told
}

// describeLocks asks about the wanted locks in their order, up to the first error.
func (s *runState) describeLocks(ctx context.Context, l *client.Locker) (list []api.Why) {
	ctx, cancel := context.WithTimeout(ctx, explainTime)
	defer cancel()
	for _, name := range s.locker.Locks {
		why, err := l.Why(ctx, name)
		if err != nil {
			// IPC::Locker does not support Why. Any other error is reported by the wait for
			// the lock.
			break
		}
		list = append(list, why)
	}
	return list
}

// unanswered explains a timeout for which no holder is to blame. Nodes without a leader close their
// ports, so lockersh cannot tell the causes apart.
func unanswered(timeout error) error {
	return fmt.Errorf("%w: no lock server has answered; the servers may be overloaded, down, out of reach or without a majority: see lockctl status", timeout)
}

package main

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/job"
)

// guard controls the process that kills the command before its lease ends (see job.Guard). Without
// a lease, the *guard is nil.
type guard struct {
	process *job.Guard
	margin  time.Duration

	mu    sync.Mutex
	until time.Duration // the deadline of the guard process
}

// startGuard starts a guard, which makes sure that the command is dead when the lease ends.
// The guard kills the command shortly before that. If the lease cannot be renewed, lockersh
// itself normally kills the command earlier.
func startGuard(s *settings, id string) (*guard, error) {
	lease := s.locker.Lease
	if lease == 0 {
		return nil, nil
	}
	process, err := job.StartGuard(id, "guards the lease of "+s.shownNames())
	if err != nil {
		return nil, err
	}
	g := &guard{process: process, margin: guardMargin(lease)}
	s.locker.Hooks.Renewed = g.extend
	return g, nil
}

// watch tells the guard which processes to kill, and when the lease ends. It must be called before
// the command runs. With --checkpoint, mark is the result of batchCommand.mark, and lets the guard
// find processes that were restored from a checkpoint. Otherwise mark is empty.
func (g *guard) watch(pid int, inherited *os.File, until time.Duration, mark string) error {
	if g == nil {
		return nil
	}
	g.extend(until)
	err := g.process.Watch(pid, inherited)
	if err == nil && mark != "" {
		err = g.process.Mark(mark)
	}
	return err
}

// extend sets the end of the lease. It never moves the deadline back. It also does nothing once the
// deadline has passed, because the guard may have killed the command already.
func (g *guard) extend(until time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if until -= g.margin; until > g.until && !g.passed() {
		g.until = until
		// If the guard is dead, lockedCommand.watch notices that, and ends the command.
		_ = g.process.Extend(until)
	}
}

func (g *guard) gone() <-chan struct{} {
	if g == nil {
		return nil
	}
	return g.process.Gone()
}

// expired reports whether the guard's deadline has passed.
func (g *guard) expired() bool {
	if g == nil {
		return false
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.passed()
}

// passed is like the method expired, but the caller holds g.mu.
func (g *guard) passed() bool { return g.until != 0 && client.Clock() >= g.until }

// killCommand makes the guard kill all processes of the command.
func (g *guard) killCommand() { g.process.Strike() }

func (g *guard) dismiss() {
	if g != nil {
		g.process.Dismiss()
	}
}

// leaseOver returns the error that explains why the guard has killed the command.
func (h *lockedCommand) leaseOver() error {
	return fmt.Errorf("the guard has killed the command, because the lease of %s was almost over; no server had renewed it in time, or lockersh had been stopped", h.shownNames())
}

// explainStart replaces an error of h.start with exitLost if the guard has caused it. Suppose the
// guard's deadline passes before the command runs. The guard then kills the process that waits to
// execute the command, and exits. h.start sees only the symptoms, such as a killed process or a
// failed write to the guard.
func (h *lockedCommand) explainStart(code int, err error) (int, error) {
	effect := code == exitInternal || errors.Is(err, job.ErrGateEnded) || errors.Is(err, signalled(syscall.SIGKILL))
	if effect && h.guard.expired() {
		return exitLost, h.leaseOver()
	}
	return code, err
}

// explainExit marks the lock as lost if the guard has killed the command. The command ends before
// the guard does, so h.watch may have returned without seeing the end of the guard.
func (h *lockedCommand) explainExit(exit job.Exit) job.Exit {
	if !exit.Signaled || exit.Code != 128+int(syscall.SIGKILL) || !h.guard.expired() {
		return exit
	}
	if !h.guardGone && !exit.Lost {
		fmt.Fprintln(os.Stderr, "lockersh:", h.leaseOver())
		h.onLost.start(lostVariables(h.lock, client.CauseLease, h.job.PID()))
	}
	exit.Lost = true
	return exit
}

package main

import (
	"errors"
	"fmt"
	"syscall"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/host/badstart"
	"github.com/lockerd/lockerd/internal/job"
)

// releaseUnstarted releases a lock whose command has not started. If the command itself is the cause, the
// cluster lists a failure. In no case does the hold count for --once.
func (s *runState) releaseUnstarted(l *client.Locker, cause error) {
	s.call.giveBack(l, s.noteUnstarted(l, cause))
}

// noteUnstarted returns the status for keep.GiveBack. If the command itself is the cause, the log gets the error.
func (s *runState) noteUnstarted(l *client.Locker, cause error) (status int) {
	notTheCommand := errors.Is(cause, job.ErrGateEnded) || errors.Is(cause, job.ErrExpired) || errors.Is(cause, syscall.EAGAIN)
	if !errors.As(cause, new(*job.StartError)) || notTheCommand {
		return 0
	}
	if s.log != nil {
		s.log.begin(false)
		fmt.Fprintln(s.job.Output, "lockersh:", cause)
		s.log.report(l, releaseTime)
	}
	s.call.accounted = true
	return job.StartCode(cause)
}

// explainNotFound adds the cause if a shell or env has called a script "not found" although it exists.
func (s *runState) explainNotFound() {
	if s.opt.Exec || s.opt.Batch != nil {
		return // these modes print the error of the start themselves
	}
	cause := badstart.OfScript(s.opt.Program)
	if cause != "" {
		fmt.Fprintf(stderr, "lockersh: cannot run %q: %s\n", s.opt.Program, cause)
	}
}

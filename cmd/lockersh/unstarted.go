package main

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/job"
)

// unstartedTime is how long lockersh tries to get a hold under which to report a job that cannot start.
const unstartedTime = 5 * time.Second

// releaseUnstarted releases a lock whose command has not started. If the command itself is the cause, the
// cluster lists a failure. In no case does the hold count for --once.
func (s *runState) releaseUnstarted(l *client.Locker, cause error) {
	giveBack(l, s.noteUnstarted(l, cause))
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
	return job.StartCode(cause)
}

// reportUnstarted tells the cluster of a command that has failed before lockersh asked for its lock.
func (s *runState) reportUnstarted(cause error) {
	l := s.lockForReport()
	if l != nil {
		s.releaseUnstarted(l, cause)
	}
}

// reportUnopenedLog tells the cluster of a job that cannot run because the file of --log does not open.
func (s *runState) reportUnopenedLog() {
	l := s.lockForReport()
	if l != nil {
		giveBack(l, exitCannotCreate)
	}
}

// lockForReport returns a hold under which to report a job that cannot start, or nil. It does not queue, because
// a mistyped command must fail at once, and it displaces no other job. With --try it takes no hold, because
// the hosts that can run the job would give up meanwhile.
func (s *runState) lockForReport() *client.Locker {
	o := s.locker
	seenByUser := o.Job.Attended && o.Once == 0
	if o.Try || seenByUser || s.opt.Ticket != "" {
		return nil
	}
	o.Try, o.WaitLimit, o.Notice = true, 0, s.endingTime()
	o.Newest, o.Replace, o.Job.Resumes = false, false, false
	if o.Once == 0 {
		o.ConnectTries = 1
	}
	l, err := client.New(o)
	if err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), unstartedTime)
	defer cancel()
	err = l.Lock(ctx)
	if err != nil {
		awaitWithdrawal(err)
		return nil
	}
	return l
}

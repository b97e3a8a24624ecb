package command

import (
	"errors"
	"syscall"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/host/threads"
)

// This file starts the job's helper processes only if the limit of processes and threads (RLIMIT_NPROC, pids.max) leaves room.

// shortOfTasks returns exitcode.ErrNoTasks for the driver.
func shortOfTasks(shepherdDied bool) *keep.Failure {
	return &keep.Failure{Status: exitcode.NoTasks, Err: exitcode.ErrNoTasks, ShortOfTasks: true, ShepherdDied: shepherdDied}
}

// How many tasks the start of a job needs, and how many each of its helpers adds.
const (
	startTasks  = 14
	copierTasks = 7
	relayTasks  = 10
)

// helpersHaveRoom reports whether the limit of tasks leaves room for the job and the helpers that it still lacks.
// Without such helpers, package job asks that question.
func (a *attempt) helpersHaveRoom() bool {
	n := 0
	if a.Files.Log.LacksCopier() {
		n += copierTasks
	}
	if a.work.Containers.Planned() {
		n += relayTasks
	}
	return n == 0 || threads.Room(startTasks+n)
}

// Wake starts all that a job needs, and a waiter does not. It may be repeated.
func (a *attempt) Wake() *keep.Failure {
	if !a.helpersHaveRoom() {
		return shortOfTasks(false)
	}
	err := a.work.Wake()
	if err != nil {
		return shortOfTasks(false)
	}
	code, err := exitcode.CannotCreate, a.Files.Log.StartCopier()
	if err == nil {
		code, err = exitcode.Unavailable, startRelay(a.work.Containers)
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, syscall.EAGAIN) || !threads.Room(relayTasks): // other processes have taken the room meanwhile
		return shortOfTasks(false)
	}
	return exitcode.Failure(code, err)
}

// shepherdLackedThread reports whether the limit of tasks has ended the shepherd. The job must be done.
func (a *attempt) shepherdLackedThread() bool {
	return a.work.Wait().Code == exitcode.NoTasks
}

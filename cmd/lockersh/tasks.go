package main

import (
	"errors"
	"math/rand/v2"
	"os"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cmd/internal/nothread"
	"github.com/lockerd/lockerd/internal/threads"
)

// errNoTasks is the error if the limit of tasks leaves no room for the job. Its command has not run.
var errNoTasks = errors.New("the command was not started: " + nothread.Advice)

// The longest pause before lockersh asks again for a job that had no room. It doubles at first.
const (
	firstTasksPause = time.Second
	tasksDoublings  = 4
)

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
	if a.log.lacksCopier() {
		n += copierTasks
	}
	if a.work.Containers.Planned() {
		n += relayTasks
	}
	return n == 0 || threads.Room(startTasks+n)
}

// wake starts all that a job needs, and a waiter does not. It may be repeated.
func (a *attempt) wake() (code int, err error) {
	if !a.helpersHaveRoom() {
		return exitNoTasks, errNoTasks
	}
	err = a.work.Processes.Wake()
	if err != nil {
		return exitNoTasks, errNoTasks
	}
	code, err = exitCannotCreate, a.log.startCopier()
	if err == nil {
		code, err = exitUnavailable, startRelay(a.work.Containers)
	}
	switch {
	case err == nil:
		return 0, nil
	case errors.Is(err, syscall.EAGAIN) || !threads.Room(relayTasks): // other processes have taken the room meanwhile
		return exitNoTasks, errNoTasks
	}
	return code, err
}

// shepherdLackedThread reports whether the limit of tasks has ended the shepherd. The job must be done.
func (a *attempt) shepherdLackedThread() bool {
	return a.work.Processes != nil && a.work.Processes.Wait().Code == exitNoTasks
}

// waitsForTasks reports whether the attempt has ended at the limit of tasks, and another one should follow.
// A call that has had no room from its start ends instead, and so leaves the room to the older ones.
func (a *attempt) waitsForTasks(err error) bool {
	return errors.Is(err, errNoTasks) && (a.work.Processes != nil || a.locker.Seniority > 0)
}

// awaitTasks pauses after waitsForTasks. waited is how long the attempt took, and earlier is the number of
// such pauses so far. An error ends lockersh.
func (s *runState) awaitTasks(waited time.Duration, earlier int, signals <-chan os.Signal) (code int, err error) {
	longest := firstTasksPause << min(earlier, tasksDoublings)
	pause := longest/2 + rand.N(longest/2) // jobs that have failed together must not return together
	if !s.mayAskAgain(waited + pause) {
		return exitNoTasks, errNoTasks
	}
	if earlier == 0 {
		s.notice("giving the lock %s back, and asking again until the job can start: %s", s.shownNames(), nothread.Advice)
	}
	return 0, sleep(pause, signals)
}

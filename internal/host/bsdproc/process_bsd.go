//go:build darwin || freebsd

package bsdproc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Process is an entry of the process table.
type Process struct {
	PID, Parent, Group int
	Start              uint64 // in microseconds; only for comparisons within one boot
	Stopped            bool
	Ended              bool // it is a zombie
}

// The states SSTOP and SZOMB of sys/proc.h. Both systems use the same numbers.
const (
	stateStopped = 4
	stateZombie  = 5
)

// ErrGone is returned when it is certain that no process has the pid.
var ErrGone = errors.New("no process has this pid")

// Read describes the process that has this pid now.
func Read(pid int) (Process, error) {
	list, err := table("kern.proc.pid", pid)
	switch {
	case err == nil && len(list) == 1 && list[0].PID == pid:
		return list[0], nil
	case unix.Kill(pid, 0) == unix.ESRCH && !hidesProcesses():
		return Process{}, ErrGone
	case err == nil:
		err = errors.New("the kernel does not show it")
	}
	return Process{}, fmt.Errorf("cannot read the state of process %d: %w", pid, err)
}

// All lists the processes that this user may see.
func All() (list []Process, err error) {
	for range 10 {
		// ENOMEM means that the table has grown after we asked for its size.
		if list, err = table(allProcesses, 0); err != unix.ENOMEM {
			break
		}
	}
	return list, err
}

// pollEvery is the time between two checks of a process that kqueue cannot watch.
const pollEvery = 100 * time.Millisecond

// Await returns nil when a process has ended, or else the context's error. The last parameter is a
// check that reports whether the process has certainly ended. Await calls this check once after the
// kqueue watch has begun, in case the pid was reused and the watch is on the wrong process. If kqueue
// cannot watch the process, Await polls with the check instead.
func Await(ctx context.Context, pid int, ended func() bool) error {
	if awaitEvent(ctx, pid, ended) {
		return nil
	}
	for !ended() {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pollEvery):
		}
	}
	return nil
}

// awaitEvent returns true when the process has ended. It returns false when the context has
// ended, or if kqueue fails. For example, macOS refuses to watch a process that is exiting.
func awaitEvent(ctx context.Context, pid int, ended func() bool) bool {
	queue, err := unix.Kqueue() // children do not inherit a kqueue
	if err != nil {
		return false
	}
	defer unix.Close(queue)
	cancelled, cancel, err := os.Pipe()
	if err != nil {
		return false
	}
	defer cancelled.Close()
	defer cancel.Close()
	defer context.AfterFunc(ctx, func() { _ = cancel.Close() })()

	events := make([]unix.Kevent_t, 2)
	unix.SetKevent(&events[0], pid, unix.EVFILT_PROC, unix.EV_ADD)
	events[0].Fflags = unix.NOTE_EXIT
	unix.SetKevent(&events[1], int(cancelled.Fd()), unix.EVFILT_READ, unix.EV_ADD)
	if _, err := unix.Kevent(queue, events, nil, nil); err != nil {
		return false
	}
	if ended() {
		return true
	}
	for {
		n, err := unix.Kevent(queue, nil, events[:1], nil)
		if err != unix.EINTR {
			e := events[0]
			return err == nil && n == 1 && e.Filter == unix.EVFILT_PROC && e.Fflags&unix.NOTE_EXIT != 0
		}
	}
}

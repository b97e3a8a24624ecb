package threads

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// SetTimerSlack lets the kernel end each timed sleep of this process up to slack late: see PR_SET_TIMERSLACK(2const).
// Later threads and child processes inherit the slack. SetTimerSlack fails in a program that uses cgo.
func SetTimerSlack(slack time.Duration) error {
	_, _, errno := syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(slack), 0)
	if errno != 0 {
		return errno
	}
	return nil
}

package pidfd

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// pollInterval is how often [Handle.Await] looks at a process for which it has no pidfd.
const pollInterval = 50 * time.Millisecond

// SystemOpen is pidfd_open(2). It is a variable so that tests can make it fail.
var SystemOpen = unix.PidfdOpen

// A Handle refers to one process. A nil Handle stands for a process that has ended.
type Handle struct {
	pid   int
	fd    int    // -1 without a pidfd
	start uint64 // only without a pidfd; 0 if /proc does not show it
}

// Open returns a handle for the process that has the pid now, or nil if it is certain that there is none.
func Open(pid int) *Handle {
	if pid < 1 { // kill(2) would signal a group
		return nil
	}
	fd, err := SystemOpen(pid, 0)
	switch {
	case err == nil:
		return &Handle{pid: pid, fd: fd}
	case err == unix.ESRCH || isFree(pid):
		return nil
	case procfs.Check() != nil:
		return &Handle{pid: pid, fd: -1}
	case procfs.IsThread(pid):
		return nil
	}
	stat, _ := procfs.Read(pid)
	return &Handle{pid: pid, fd: -1, start: stat.Start}
}

func isFree(pid int) bool { return unix.Kill(pid, 0) == unix.ESRCH }

// Signal signals the process that has the pid now, if isMeant confirms it. Otherwise the error is ESRCH.
func Signal(pid int, sig syscall.Signal, isMeant func() bool) error {
	h := Open(pid)
	defer h.Close()
	if h == nil || !isMeant() {
		return unix.ESRCH
	}
	return h.Signal(sig)
}

// Signal sends a signal. If the process has ended, the error is nil or ESRCH.
func (h *Handle) Signal(sig syscall.Signal) error {
	if h != nil && h.fd >= 0 {
		err := unix.PidfdSendSignal(h.fd, sig, nil, 0)
		if err == nil || err == unix.ESRCH { // other errors may come from a filter that allows kill(2)
			return err
		}
	}
	if h.Ended() {
		return unix.ESRCH
	}
	return unix.Kill(h.pid, sig)
}

// Ended reports whether it is certain that the process has ended. It need not have been reaped.
func (h *Handle) Ended() bool {
	switch {
	case h == nil:
		return true
	case h.fd >= 0:
		return h.poll(0)
	}
	stat, err := procfs.Read(h.pid)
	if err != nil || h.start == 0 {
		return isFree(h.pid)
	}
	return stat.Ended() || stat.Start != h.start
}

// Await waits until the process has ended.
func (h *Handle) Await() {
	if h != nil && h.fd >= 0 {
		h.poll(-1)
	}
	for !h.Ended() {
		time.Sleep(pollInterval)
	}
}

func (h *Handle) poll(milliseconds int) (ended bool) {
	for {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(h.fd), Events: unix.POLLIN}}, milliseconds)
		if err != unix.EINTR {
			return err == nil && n > 0
		}
	}
}

// Status returns how the process has ended, which Linux tells since 6.15. The error is EAGAIN until
// the parent has reaped the process.
func (h *Handle) Status() (syscall.WaitStatus, error) {
	if h == nil {
		return 0, unix.ESRCH
	}
	info := unix.PidfdInfo{Mask: unix.PIDFD_INFO_EXIT}
	err := unix.IoctlPidfdInfo(h.fd, &info)
	if err == unix.EINTR || err == nil && info.Mask&unix.PIDFD_INFO_EXIT == 0 {
		err = unix.EAGAIN
	}
	return syscall.WaitStatus(info.Exit_code), err
}

// Close frees the handle.
func (h *Handle) Close() {
	if h != nil && h.fd >= 0 {
		_ = unix.Close(h.fd)
	}
}

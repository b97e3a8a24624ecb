package reexec

import (
	"os"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// Streams are descriptors that a process has from its caller.
type Streams []int

// Inherited lists the descriptors without close-on-exec. Go opens none of these, but a client's ties are among them.
func Inherited() Streams {
	fds, err := descriptors(syscall.Stderr)
	if err != nil {
		return Streams{syscall.Stdin, syscall.Stdout, syscall.Stderr}
	}
	return slices.DeleteFunc(fds, func(fd int) bool {
		flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0)
		return err != nil || flags&unix.FD_CLOEXEC != 0
	})
}

// Close is for a process that may outlive its caller, because cron, ssh and CI runners wait for the end of their
// pipes. The standard streams become the null device. If standard error is a regular file, it stays open for messages.
func (s Streams) Close() {
	null, err := unix.Open(os.DevNull, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	defer unix.Close(null)
	log, err := os.Stderr.Stat()
	keepsLog := err == nil && log.Mode().IsRegular()
	for _, fd := range s {
		switch {
		case fd == syscall.Stderr && keepsLog:
		case fd <= syscall.Stderr:
			_ = unix.Dup2(null, fd)
		default:
			_ = unix.Close(fd)
		}
	}
}

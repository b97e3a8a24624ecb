package getopt

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// isOtherFile compares a descriptor of the process pid with one of ours. It returns true if the
// descriptor of that process is closed, or refers to another open file. It returns false if
// the kernel does not allow the comparison. For example, Docker's default seccomp profile
// forbids kcmp(2).
func isOtherFile(pid int, its, ours uintptr) bool {
	order, errno := kcmp(pid, its, ours)
	return errno == 0 && order != 0 || errno == unix.EBADF
}

// kcmp compares two descriptors with kcmp(2) and KCMP_FILE, which is 0. Tests replace it.
var kcmp = func(pid int, its, ours uintptr) (order uintptr, errno syscall.Errno) {
	order, _, errno = unix.Syscall6(unix.SYS_KCMP, uintptr(pid), uintptr(os.Getpid()), 0, its, ours, 0)
	return order, errno
}

package getopt

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// isOtherFile reports whether the descriptor theirs of process pid is closed, or refers to a
// different open file than our descriptor ours. It returns false if the kernel does not allow the
// comparison. For example, Docker's default seccomp profile forbids kcmp(2).
// The programs then take a closed standard output (>&-) for /dev/null, and report no error.
func isOtherFile(pid int, theirs, ours uintptr) bool {
	order, errno := kcmp(pid, theirs, ours)
	return errno == 0 && order != 0 || errno == unix.EBADF
}

// kcmp compares two descriptors with kcmp(2) and KCMP_FILE, which is 0. Tests replace it.
var kcmp = func(pid int, theirs, ours uintptr) (order uintptr, errno syscall.Errno) {
	order, _, errno = unix.Syscall6(unix.SYS_KCMP, uintptr(pid), uintptr(os.Getpid()), 0, theirs, ours, 0)
	return order, errno
}

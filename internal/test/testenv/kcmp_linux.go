package testenv

import (
	"os"

	"golang.org/x/sys/unix"
)

// HasKcmp reports whether kcmp(2) works. The default seccomp filter of a container forbids it, and the
// programs then take a closed output for /dev/null.
func HasKcmp() bool {
	pid := uintptr(os.Getpid())
	_, _, errno := unix.Syscall6(unix.SYS_KCMP, pid, pid, 0, 1, 1, 0)
	return errno == 0
}

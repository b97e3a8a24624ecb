//go:build !race

package quiet

import (
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file asks for facts that the kernel has in its memory.

// ClockGettime is unix.ClockGettime.
func ClockGettime(clock int32, now *unix.Timespec) error {
	_, _, errno := syscall.RawSyscall(unix.SYS_CLOCK_GETTIME, uintptr(clock), uintptr(unsafe.Pointer(now)), 0)
	if errno != 0 {
		return errno
	}
	return nil
}

// Getwd is syscall.Getwd. The kernel asks no file system, not even one of the network.
func Getwd() (string, error) {
	var path [256]byte
	n, _, errno := syscall.RawSyscall(unix.SYS_GETCWD, uintptr(unsafe.Pointer(&path[0])), uintptr(len(path)), 0)
	if errno != 0 || n < 2 || path[0] != '/' { // the path is long, removed or outside the root
		return syscall.Getwd()
	}
	return string(path[:n-1]), nil
}

package nothread

import (
	"syscall"
	"unsafe"

	"github.com/lockerd/lockerd/internal/host/threads"
)

//go:linkname overrideWrite runtime.overrideWrite
var overrideWrite = write //lint:ignore U1000 the runtime calls it

const (
	// complaint begins the first write of newosproc in runtime/os_linux.go after a failure.
	complaint = "runtime: failed to create new OS thread"
	line      = "lockersh: cannot start a thread: " + Advice + "\n"
)

// write may run without a goroutine, so it may neither allocate nor grow its stack. Like the function
// that it replaces, it returns a negative errno.
//
//go:nosplit
//go:norace
//go:nocheckptr
func write(fd uintptr, p unsafe.Pointer, n int32) int32 {
	if int(n) >= len(complaint) && unsafe.String((*byte)(p), len(complaint)) == complaint {
		_, _, _ = syscall.RawSyscall6(syscall.SYS_WRITE, fd, uintptr(unsafe.Pointer(unsafe.StringData(line))), uintptr(len(line)), 0, 0, 0)
		_, _, _ = syscall.RawSyscall6(syscall.SYS_EXIT_GROUP, threads.ExitStatus, 0, 0, 0, 0, 0)
	}
	written, _, errno := syscall.RawSyscall6(syscall.SYS_WRITE, fd, uintptr(p), uintptr(n), 0, 0, 0)
	if errno != 0 {
		return -int32(errno)
	}
	return int32(written)
}

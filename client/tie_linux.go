package client

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// resetNow resets a connection even if children have copies of the socket: see AF_UNSPEC in connect(2).
// If it fails, the reset comes with the last close.
func resetNow(fd uintptr) {
	nowhere := unix.RawSockaddr{Family: unix.AF_UNSPEC}
	_, _, _ = unix.Syscall(unix.SYS_CONNECT, fd, uintptr(unsafe.Pointer(&nowhere)), unsafe.Sizeof(nowhere))
}

package outsiders

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// withoutAdopting keeps this process from adopting orphans during f (PR_SET_CHILD_SUBREAPER in prctl(2)).
func withoutAdopting(f func()) {
	var adopts int32
	_, _, _ = unix.Syscall(unix.SYS_PRCTL, unix.PR_GET_CHILD_SUBREAPER, uintptr(unsafe.Pointer(&adopts)), 0)
	if adopts != 0 {
		_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
		defer unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
	}
	f()
}

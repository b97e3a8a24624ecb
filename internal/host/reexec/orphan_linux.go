package reexec

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// WithoutAdopting calls f, which starts an orphan, and keeps this process from adopting orphans during the
// call (PR_SET_CHILD_SUBREAPER in prctl(2)). Otherwise lockersh would count the orphan as a process of its
// job. So no job may run yet.
func WithoutAdopting(f func()) {
	var adopts int32
	_, _, _ = unix.Syscall(unix.SYS_PRCTL, unix.PR_GET_CHILD_SUBREAPER, uintptr(unsafe.Pointer(&adopts)), 0)
	if adopts != 0 {
		_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
		defer unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
	}
	f()
}

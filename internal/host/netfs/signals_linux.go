package netfs

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// Shield keeps the process's signals away from the calling goroutine, until it calls end. Linux wakes only one
// thread for a signal (complete_signal in kernel/signal.c). If that thread waits for a file server, no handler runs
// until the server answers. The goroutine must start no process, which would inherit the mask.
func Shield() (end func()) {
	// The first word has the standard signals on all processors. These few are meant for the thread itself.
	const own = 1<<(unix.SIGSEGV-1) | 1<<(unix.SIGBUS-1) | 1<<(unix.SIGFPE-1) | 1<<(unix.SIGURG-1)
	var set, old unix.Sigset_t
	for i := range set.Val {
		set.Val[i] = ^set.Val[i]
	}
	set.Val[0] &^= own
	runtime.LockOSThread()
	_ = unix.PthreadSigmask(unix.SIG_BLOCK, &set, &old) // it fails only for a wrong first argument
	return func() {
		_ = unix.PthreadSigmask(unix.SIG_SETMASK, &old, nil)
		runtime.UnlockOSThread()
	}
}

//go:build darwin || freebsd

package job

import (
	"os"
	"os/signal"
	"sync"
	"syscall"
)

// lastSignal leaves out the real-time signals of FreeBSD, which Go cannot catch.
const lastSignal = 31

// harmless reports whether a signal has no effect by default on this system, although it ends a
// process on other systems. Ctrl-T sends SIGINFO, and must not end the wait for a lock.
func harmless(s syscall.Signal) bool { return s == syscall.SIGIO || s == syscall.SIGINFO }

// inheritIgnored makes this program ignore SIGQUIT if it was started with SIGINT ignored. A shell
// starts a background command with both signals ignored (POSIX.1-2024, 2.12). The Go runtime keeps
// only SIGHUP and SIGINT ignored, and gives other signals their default action back. So an ignored
// SIGINT is the only sign that SIGQUIT was ignored too.
var inheritIgnored = sync.OnceFunc(func() {
	if signal.Ignored(syscall.SIGINT) {
		signal.Ignore(syscall.SIGQUIT)
	}
})

// ignored returns the mask of the signals that the command must ignore.
func ignored() (mask uint64) {
	inheritIgnored()
	for s := syscall.Signal(1); s <= lastSignal; s++ {
		if signal.Ignored(s) {
			mask |= 1 << (s - 1)
		}
	}
	return mask
}

// unread receives the signals that setAction drops. Nothing reads from it.
var unread = make(chan os.Signal, 1)

// setAction with actionIgnore makes this process catch a signal and drop it. Any other action ends
// that. signal.Ignore would be wrong here: signal.Reset does not undo it, so the command would start
// with the signal ignored.
func setAction(sig syscall.Signal, action uint64) {
	if action == actionIgnore {
		signal.Notify(unread, sig)
	} else {
		signal.Reset(sig)
	}
}

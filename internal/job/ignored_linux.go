package job

import (
	"os/signal"
	"slices"
	"sync"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// An ignored signal stays ignored across execve(2), and scripts rely on that: after the line
// "trap '' TERM", every command of the script ignores SIGTERM. But before any of our code runs, the
// Go runtime installs its own handlers for ignored signals, and so hides that they were ignored. It
// spares only SIGHUP, SIGINT and the signals that stop a process (initsig in
// runtime/signal_unix.go).
//
// So we read which signals our parent ignores, and assume that we inherited them. This assumption
// is wrong if the parent is a shell with job control, which ignores some signals only for itself.
// Such a shell puts each job in its own process group, so we look at the parent only if it is in
// our group, or is a shepherd.
//
// So the command does not always inherit an ignored SIGTERM or SIGCHLD. "trap '' TERM; exec lockersh ..." is not
// enough, because exec replaces the shell that ignores the signal. Nor is bash's "trap '' CHLD", because bash itself
// still catches the signal.

// shells lists the programs whose children inherit every signal that the program ignores.
var shells = []string{"sh", "dash", "bash", "ksh", "mksh", "zsh", "ash", "yash", "busybox"}

// inheritIgnored makes this program ignore the signals that were ignored when it was started.
var inheritIgnored = sync.OnceFunc(func() {
	mask := ignoredBy(procfs.Self) // the signals that the runtime has not changed
	if signal.Ignored(syscall.SIGINT) {
		// For a background command, a shell ignores SIGINT and SIGQUIT together (POSIX.1-2024,
		// 2.12).
		mask |= 1 << (syscall.SIGQUIT - 1)
	}
	parent := unix.Getppid()
	if group, err := unix.Getpgid(parent); err == nil && group == unix.Getpgrp() || isShepherd(parent) {
		inherited := ignoredBy(procfs.Of(parent))
		if !slices.Contains(shells, procfs.Of(parent).Name()) {
			// Python, Node and others ignore SIGPIPE and SIGXFSZ only for themselves, not for
			// their children.
			inherited &^= 1<<(syscall.SIGPIPE-1) | 1<<(syscall.SIGXFSZ-1)
		}
		mask |= inherited
	}
	ignoresChildren = mask & (1 << (syscall.SIGCHLD - 1))
	ignoreMask(mask &^ ignoresChildren) // with SIGCHLD ignored, wait4 would not report the command's end
})

// ignoresChildren is the bit of SIGCHLD if this program was started with SIGCHLD ignored, and
// otherwise 0.
var ignoresChildren uint64

// ignoredBy returns the mask of the signals that a process ignores.
func ignoredBy(process procfs.Dir) uint64 {
	mask, err := process.Signals("SigIgn")
	if err != nil && process == procfs.Self { // gVisor shows no masks
		for sig := syscall.Signal(1); sig <= lastSignal; sig++ {
			if actionOf(sig) == actionIgnore {
				mask |= 1 << (sig - 1)
			}
		}
	}
	return mask
}

// ignored returns the mask of the signals that the command must ignore: the signals that this
// program ignores, and SIGCHLD if it was ignored when this program was started.
func ignored() uint64 {
	inheritIgnored()
	return ignoredBy(procfs.Self) | ignoresChildren
}

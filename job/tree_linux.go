package job

import (
	"os"
	"runtime"
	"slices"
	"syscall"

	"github.com/lockerd/lockerd/internal/procfs"
	"golang.org/x/sys/unix"
)

// process is an entry of the process table.
type process struct {
	pid, parent int
	stopped     bool
}

// descendants lists all living descendants of this process, parents first.
func descendants() []process { return descendantsOf(os.Getpid()) }

// signalDescendants signals the command and everything that it has started, and returns their
// number.
func signalDescendants(s syscall.Signal) int {
	all := descendants()
	for _, p := range all {
		p.signal(s)
	}
	return len(all)
}

// descendantsOf lists the living descendants of some processes. For one root, parents come first.
func descendantsOf(roots ...int) (all []process) {
	table, _ := procfs.Table()
	table = slices.DeleteFunc(table, func(s procfs.Stat) bool { return s.Ended() })
	for _, s := range procfs.Descendants(table, roots...) {
		all = append(all, processOf(s))
	}
	return all
}

// Remaining counts the descendants of this process that are in its session. It returns the
// number of all of them, and the number of those that do not have the inherited file open. If
// inherited is nil, both counts are the same.
func Remaining(inherited *os.File) (all, without int) {
	session, err := unix.Getsid(0)
	if err != nil {
		return 0, 0
	}
	k := descendantFinder{}
	if inherited != nil {
		k.file = fileLink(inherited)
	}
	for _, p := range descendants() {
		if s, err := unix.Getsid(p.pid); err == nil && s == session {
			all++
			if !k.hasFileOpen(p.pid) {
				without++
			}
		}
	}
	return all, without
}

// readProcess reads the state of a living process. A zombie does not count, because signals
// have no effect on it.
func readProcess(pid int) (process, bool) {
	s, err := procfs.Read(pid)
	if err != nil || s.Ended() {
		return process{}, false
	}
	return processOf(s), true
}

func processOf(s procfs.Stat) process {
	return process{pid: int(s.PID), parent: int(s.Parent), stopped: s.State == 'T'}
}

// signal sends a signal to the process p, unless its pid has been reused. It first opens a pidfd,
// which refers to one process forever. Then it checks that this process is still p: its parent must
// be unchanged, or must be us, because we adopt orphans.
func (p process) signal(s syscall.Signal) {
	fd, err := pidfdOpen(p.pid, 0)
	if err == nil {
		defer unix.Close(fd)
	}
	now, ok := readProcess(p.pid)
	if !ok || now.parent != p.parent && now.parent != os.Getpid() {
		return
	}
	if err != nil {
		// Kernels before 5.3 have no pidfd, and a container's seccomp profile may forbid it.
		_ = syscall.Kill(p.pid, s)
		return
	}
	_ = unix.PidfdSendSignal(fd, s, nil, 0)
}

// pidfdOpen is a variable so that tests can make it fail.
var pidfdOpen = unix.PidfdOpen

// isStopped reports whether a process has been stopped and not been continued.
func isStopped(pid int) bool {
	p, ok := readProcess(pid)
	return ok && p.stopped
}

// hasEnded reports whether a process is a zombie, or has been reaped.
func hasEnded(pid int) bool {
	if s, err := procfs.Read(pid); err == nil {
		return s.Ended()
	}
	return syscall.Kill(pid, 0) == syscall.ESRCH // hidepid of proc(5) can hide a living process
}

// stopSelf stops this process, and returns when it has been continued. It signals the calling
// thread (tgkill(2)), so that the caller stops at once. With kill(2), another thread could take the
// signal while the caller keeps running for a moment. If the caller called stopSelf again in that
// moment, the second stop could take effect after the SIGCONT, and stop the process again.
func stopSelf() {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	_ = unix.Tgkill(unix.Getpid(), unix.Gettid(), unix.SIGSTOP)
}

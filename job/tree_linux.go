package job

import (
	"cmp"
	"os"
	"runtime"
	"slices"
	"sync"
	"syscall"

	"github.com/lockerd/lockerd/internal/procfs"
	"golang.org/x/sys/unix"
)

// process is an entry of the process table.
type process struct {
	pid, parent int
	start       uint64
	stopped     bool
}

func (p process) name() string { return cmp.Or(procfs.Of(p.pid).Name(), "process") }

// children lists our children, with the zombies, and without the outsiders.
func children() []int {
	if unix.Waitid(unix.P_ALL, 0, nil, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil) == unix.ECHILD {
		return nil
	}
	pids := childLister()(os.Getpid())
	if len(pids) == 0 {
		return []int{unknownChild}
	}
	return slices.DeleteFunc(pids, outsiders.has)
}

// unknownChild stands for a child that exists, but that /proc does not show.
const unknownChild = -1

// listsChildren reports whether the kernel has proc_tid_children(5). It is a variable for tests.
var listsChildren = sync.OnceValue(func() bool { return unix.Access("/proc/thread-self/children", unix.R_OK) == nil })

// childLister returns a function that lists the children of a process. If the kernel has no such
// lists, it reads the whole process table, which takes hundreds of times as long on a busy host.
func childLister() func(pid int) []int {
	if listsChildren() {
		return func(pid int) []int { return procfs.Of(pid).Children() }
	}
	byParent := make(map[int][]int)
	table, _ := procfs.Table()
	for _, s := range table {
		byParent[int(s.Parent)] = append(byParent[int(s.Parent)], int(s.PID))
	}
	return func(pid int) []int { return byParent[pid] }
}

// below lists the living descendants of the subreaper root, parents first. It leaves out the trees of
// the outsiders, and of those children of root for which skip returns true.
func below(root int, skip func(pid int) bool) (all []process) {
	childrenOf, seen := childLister(), map[int]bool{root: true}
	var add func(parent int)
	add = func(parent int) {
		for _, pid := range childrenOf(parent) {
			if seen[pid] || parent == root && (outsiders.has(pid) || skip(pid)) {
				continue
			}
			switch p, ok := readProcess(pid); {
			case ok && seen[p.parent]: // with an unknown parent, the pid has been reused
				seen[pid], all = true, append(all, p)
				add(pid)
			case !ok && !hasEnded(pid): // hidden from us
				seen[pid], all = true, append(all, process{pid: pid, parent: parent})
			}
		}
	}
	add(root)
	add(root) // a process whose parent has ended during the first walk has moved up to root
	return all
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
	for _, p := range descendants() {
		if sessionOf(p.pid) == sessionOf(0) {
			all++
			if inherited == nil || !p.hasOpen(inherited) {
				without++
			}
		}
	}
	return all, without
}

// hasOpen reports whether the process has the same file open.
func (p process) hasOpen(f *os.File) bool {
	wanted, _ := os.Readlink(procfs.Self.FDPath(int(f.Fd())))
	files, _ := procfs.Of(p.pid).OpenFiles()
	for _, name := range files {
		if name == wanted {
			return true
		}
	}
	return false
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
	return process{pid: int(s.PID), parent: int(s.Parent), start: s.Start, stopped: s.State == 'T'}
}

// signal sends a signal to the process p, unless its pid has been reused. It first opens a pidfd,
// which refers to one process forever. Then it checks that this process is still p, by its start time.
func (p process) signal(s syscall.Signal) {
	fd, err := pidfdOpen(p.pid, 0)
	if err == nil {
		defer unix.Close(fd)
	}
	now, ok := readProcess(p.pid)
	if !ok || now.start != p.start {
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

package job

import (
	"cmp"
	"os"
	"runtime"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/outsiders"
	"github.com/lockerd/lockerd/internal/host/pidfd"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// process is an entry of the process table.
type process struct {
	pid, parent int
	start       uint64
	stopped     bool
	hidden      bool // /proc does not show its children; start is 0 if it shows nothing
}

func (p process) name() string { return cmp.Or(procfs.Of(p.pid).Name(), "process") }

// isOutsider reports whether a child is not part of the job.
func isOutsider(pid int) bool { return outsiders.Has(pid) || outsiders.IsServer(pid) }

// children lists our children, with the zombies, and without the outsiders.
func children() []int {
	if unix.Waitid(unix.P_ALL, 0, nil, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil) == unix.ECHILD {
		return nil
	}
	pids := procfs.Self.Children()
	if len(pids) == 0 {
		return []int{unknownChild}
	}
	return slices.DeleteFunc(pids, isOutsider)
}

// adopted lists our children that were orphans, and perhaps others. Linux gives an orphan to the first
// thread of a subreaper. Old kernels choose the thread forker, which has started the job.
func adopted(forker int) []int {
	if !procfs.ListsChildren() {
		return children()
	}
	return slices.DeleteFunc(procfs.Self.ChildrenOfThreads(os.Getpid(), forker), isOutsider)
}

// below lists the living descendants of the subreaper root, parents first. It leaves out the trees of
// the outsiders, of a local server at any depth, and of those children of root for which skip returns true.
func below(root int, skip func(pid int) bool) []process {
	all, _ := walk(root, skip)
	return all
}

// walk is below, and also reports whether it could list the children of root.
func walk(root int, skip func(pid int) bool) (all []process, complete bool) {
	if procfs.Check() != nil { // the pids in /proc would mean other processes
		return nil, false
	}
	childrenOf, seen := procfs.ChildLister(), map[int]bool{root: true}
	var add func(parent int) (complete bool)
	add = func(parent int) bool {
		pids, err := childrenOf(procfs.Of(parent))
		for _, pid := range pids {
			if seen[pid] {
				continue
			}
			besideJob := parent == root && (outsiders.Has(pid) || skip(pid))
			if besideJob || outsiders.IsServer(pid) {
				continue
			}
			switch p, ok := readProcess(pid); {
			case ok && seen[p.parent]: // with an unknown parent, the pid has been reused
				at := len(all)
				seen[pid], all = true, append(all, p)
				complete := add(pid)
				all[at].hidden = !complete && !hasEnded(pid)
			case !ok && !hasEnded(pid):
				seen[pid], all = true, append(all, process{pid: pid, parent: parent, hidden: true})
			}
		}
		return err == nil
	}
	add(root)
	complete = add(root) // a process whose parent has ended during the first walk has moved up to root
	return all, complete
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

// remaining counts the descendants of this process that are in its session. It returns the
// number of all of them, and the number of those that do not have the inherited file open. If
// inherited is nil, both counts are the same.
func remaining(inherited *os.File) (all, without int) {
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

// signal sends a signal to the process p, unless its pid has been reused.
func (p process) signal(s syscall.Signal) { _ = pidfd.Signal(p.pid, s, p.hasItsPID) }

// hasItsPID recognises p by its start time. If /proc hides that time, p must still be a child of its
// parent, or have become ours.
func (p process) hasItsPID() bool {
	if now, ok := readProcess(p.pid); ok && p.start != 0 {
		return now.start == p.start
	}
	return slices.Contains(procfs.Of(p.parent).Children(), p.pid) || slices.Contains(children(), p.pid)
}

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
	p := pidfd.Open(pid) // hidepid of proc(5) can hide a living process
	defer p.Close()
	return p.Ended()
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

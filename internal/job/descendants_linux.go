package job

import (
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/host/pidfd"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// descendantFinder finds the descendants of a command that is not a child of this process. It
// recognises a descendant by either of two ties to the command:
//   - Its parent is the command or a descendant.
//   - Its environment contains the command's mark (see [Mark]).
//
// Once descendantFinder has signalled a process, it keeps finding that process, even if the process
// loses its ties.
type descendantFinder struct {
	root   int           // pid of the command
	rootFD *pidfd.Handle // of the command; shows whether root is still its pid
	mark   string        // a mark in the command's environment variable LOCKER_ID (see markName)

	mu     sync.Mutex
	pidfds map[int]*pidfd.Handle // by pid: the pidfds of signalled processes that have not ended
	freed  jobtree.Freed         // no search finds these processes
}

// A search of the process table can miss a process in two ways:
//   - The process is in the middle of execve(2), when its environment cannot be read.
//   - The search lists the pids. Then a descendant forks and exits before the search reaches it.
//     The new child is not in the list.
//
// Therefore a search makes further passes as long as new pids appear, up to maxPasses. And the
// command and its descendants count as ended only after emptySearches searches in a row have found
// nothing.
const (
	emptySearches = 3
	searchPause   = 2 * time.Millisecond
	maxPasses     = 30
)

// find lists the command and its descendants that still run.
func (k *descendantFinder) find() []process {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.findLocked(false)
}

// findLocked is like find, but the caller has locked mu. The caller sets stop if it is about to
// kill the processes. A process found by its mark then gets SIGSTOP, so that it cannot escape by
// forking and exiting.
func (k *descendantFinder) findLocked(stop bool) (found []process) {
	for i := range emptySearches {
		if i > 0 {
			time.Sleep(searchPause)
		}
		found = slices.DeleteFunc(k.findOnce(stop), func(p process) bool { return k.isFreed(p.pid) })
		if len(found) > 0 {
			break
		}
	}
	return found
}

func (k *descendantFinder) findOnce(stop bool) (found []process) {
	seen := map[int]bool{os.Getpid(): true}
	add := func(list ...process) {
		for _, p := range list {
			if !seen[p.pid] {
				seen[p.pid] = true
				found = append(found, p)
			}
		}
	}
	if k.root > 0 && !k.rootFD.Ended() {
		if p, ok := readProcess(k.root); ok && !k.rootFD.Ended() {
			add(p)
			add(descendantsOf(k.root)...)
		}
	}
	// addTrees adds processes and their descendants. It reads the process table only once,
	// because there may be thousands of roots.
	addTrees := func(roots []process) {
		var pids []int
		for _, p := range roots {
			pids = append(pids, p.pid)
		}
		add(roots...)
		if len(pids) > 0 {
			add(descendantsOf(pids...)...)
		}
	}
	addTrees(k.signalled())
	checked := maps.Clone(seen)
	for fresh, passes := true, 0; fresh && passes < maxPasses; passes++ {
		var tied []process
		tied, fresh = k.pass(checked, stop)
		addTrees(tied)
	}
	return found
}

// pass looks at each process that is not yet in the map checked, and adds it to that map. It returns
// the processes that have the mark, and whether there was any process to check.
func (k *descendantFinder) pass(checked map[int]bool, stop bool) (tied []process, fresh bool) {
	all, _ := procfs.PIDs()
	for _, pid := range all {
		if checked[pid] {
			continue
		}
		fresh, checked[pid] = true, true
		if !k.hasMark(pid) {
			continue
		}
		if stop && !k.isFreed(pid) {
			k.stop(pid)
		}
		if p, ok := readProcess(pid); ok {
			tied = append(tied, p)
		}
	}
	return tied, fresh
}

// isFreed reports whether a process or one of its ancestors is in k.freed.
func (k *descendantFinder) isFreed(pid int) bool {
	if len(k.freed) == 0 {
		return false
	}
	for s := range ancestors(pid) {
		if k.freed.Has(int(s.PID), int(s.Session)) {
			return true
		}
	}
	return false
}

// signalled lists the processes that were signalled and have not ended. They may have lost the
// ties by which they were found.
func (k *descendantFinder) signalled() (list []process) {
	for pid, fd := range k.pidfds {
		if p, ok := readProcess(pid); ok && !fd.Ended() {
			list = append(list, p)
		} else if fd.Ended() {
			fd.Close()
			delete(k.pidfds, pid)
		}
	}
	return list
}

// stop sends SIGSTOP to a process if it has the command's mark.
func (k *descendantFinder) stop(pid int) {
	_ = pidfd.Signal(pid, syscall.SIGSTOP, func() bool { return k.hasMark(pid) })
}

func (k *descendantFinder) hasMark(pid int) bool {
	if k.mark == "" {
		return false
	}
	env, _ := procfs.Of(pid).Environ()
	for v := range env {
		value, ok := strings.CutPrefix(v, markName+"=")
		if !ok {
			continue
		}
		for mark := range strings.SplitSeq(value, ",") {
			if mark == k.mark {
				return true
			}
		}
	}
	return false
}

// signal sends a signal to the command and its descendants, and returns how many processes it found.
func (k *descendantFinder) signal(s syscall.Signal) int {
	return k.signalApart(s, func(int) syscall.Signal { return s })
}

// signalApart is like signal, but a relay such as sudo gets the signal that forRelay chooses.
func (k *descendantFinder) signalApart(s syscall.Signal, forRelay func(pid int) syscall.Signal) int {
	k.mu.Lock()
	defer k.mu.Unlock()
	found := k.findLocked(s == syscall.SIGKILL)
	relays := relaysOf(found)
	k.send(found, func(pid int) syscall.Signal {
		if slices.Contains(relays, pid) {
			return forRelay(pid)
		}
		return s
	})
	// A process that has changed parents since the search may have got no signal. It still
	// counts, and the next call finds it.
	return len(found)
}

// send signals the processes. It opens all their pidfds before the first signal, and keeps each
// pidfd until the process has ended. If a parent were killed first, its children would get a new
// parent, and pidfdOf might no longer recognise them.
func (k *descendantFinder) send(found []process, signalFor func(pid int) syscall.Signal) {
	var fds []*pidfd.Handle
	var pids []int
	for _, p := range found {
		fd, ok := k.pidfdOf(p)
		if ok {
			fds, pids = append(fds, fd), append(pids, p.pid)
		}
	}
	for i, fd := range fds {
		_ = fd.Signal(signalFor(pids[i]))
	}
}

// pidfdOf returns the pidfd of a process that was found, and keeps it in pidfds. ok is false if
// the process has ended, or if it has another parent now and lacks the mark.
func (k *descendantFinder) pidfdOf(p process) (fd *pidfd.Handle, ok bool) {
	if fd, ok := k.pidfds[p.pid]; ok {
		return fd, true
	}
	fd = pidfd.Open(p.pid)
	// The pid may have been reused, so check the process again now that the pidfd is open.
	if now, ok := readProcess(p.pid); !ok || now.parent != p.parent && !k.hasMark(p.pid) {
		fd.Close()
		return nil, false
	}
	if k.pidfds == nil {
		k.pidfds = make(map[int]*pidfd.Handle)
	}
	k.pidfds[p.pid] = fd
	return fd, true
}

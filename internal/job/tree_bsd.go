//go:build darwin || freebsd

package job

import (
	"context"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/host/bsdproc"
	"github.com/lockerd/lockerd/internal/host/outsiders"
)

// process is an entry of the process table.
type process struct {
	pid   int
	start uint64
	// unsure means that the process may be a descendant, or an unrelated process. It counts as
	// running, which keeps the lock, but it never gets a signal.
	unsure bool
}

// ended reports whether the process has ended, or the kernel no longer shows it to us.
func (p process) ended() bool {
	now, err := bsdproc.Read(p.pid)
	return err != nil || now.Ended || now.Start != p.start
}

// signal sends a signal to the process. It first compares the start time, to detect a reused
// pid. If the pid is reused between that check and kill(2), the wrong process gets the signal.
func (p process) signal(s syscall.Signal) {
	if !p.unsure && !p.ended() {
		_ = syscall.Kill(p.pid, s)
	}
}

// await waits until the process has ended. If p.unsure is set, it only sleeps briefly.
func (p process) await() {
	if p.unsure {
		time.Sleep(killInterval) // the caller looks again
		return
	}
	_ = bsdproc.Await(context.Background(), p.pid, p.ended)
}

// isStopped reports whether a process has been stopped and not been continued.
func isStopped(pid int) bool {
	p, err := bsdproc.Read(pid)
	return err == nil && p.Stopped
}

// hasEnded reports whether a process is a zombie, or has been reaped.
func hasEnded(pid int) bool {
	if p, err := bsdproc.Read(pid); err == nil {
		return p.Ended
	}
	return syscall.Kill(pid, 0) == syscall.ESRCH
}

// stopSelf stops this process. The calling thread may run a little after that.
func stopSelf() { _ = syscall.Kill(syscall.Getpid(), syscall.SIGSTOP) }

// descendantFinder finds a command and its descendants. It starts at the command, and adds the children
// of every process that it finds. On FreeBSD, it also adds processes that have the command's mark in
// their environment (see [Mark]). It remembers each process that it has found, except unsure ones, so
// every later search finds the process until it ends.
type descendantFinder struct {
	root process // the command; zero if the command is our child
	mark string  // a mark in the command's environment variable LOCKER_ID; may be empty

	mu    sync.Mutex
	known map[int]uint64 // the start times of the processes that the last search found, by pid
	freed jobtree.Freed  // no search finds these processes
}

// own finds the descendants of this process.
var own descendantFinder

// find lists the command and its descendants that still run.
func (k *descendantFinder) find() []process {
	k.mu.Lock()
	defer k.mu.Unlock()
	// A search can miss a process that forks or executes a program at that moment. So one
	// empty result is not enough.
	found := k.findOnce()
	if len(found) > 0 {
		return found
	}
	time.Sleep(2 * time.Millisecond)
	return k.findOnce()
}

func (k *descendantFinder) findOnce() (found []process) {
	table, err := bsdproc.All()
	if err != nil {
		return []process{{unsure: true}} // an empty result would release the lock
	}
	var self bsdproc.Process
	children := make(map[int][]bsdproc.Process)
	for _, p := range table {
		children[p.Parent] = append(children[p.Parent], p)
		if p.PID == os.Getpid() {
			self = p
		}
	}
	seen := map[int]bool{self.PID: true}
	known := make(map[int]uint64)
	var add func(p bsdproc.Process, unsure bool)
	add = func(p bsdproc.Process, unsure bool) {
		isFreed := len(k.freed) > 0 && k.freed.Has(p.PID, sessionOf(p.PID))
		if seen[p.PID] || p.Ended || isFreed {
			return
		}
		seen[p.PID] = true
		found = append(found, process{p.PID, p.Start, unsure})
		if !unsure {
			known[p.PID] = p.Start
		}
		for _, child := range children[p.PID] {
			add(child, unsure)
		}
	}
	for _, p := range table {
		start, ok := k.known[p.PID]
		switch {
		case ok && start == p.Start, k.hasMark(p.PID):
			add(p, false)
		case k.root.pid == 0 && p.Parent == self.PID, k.root.pid != 0 && k.root == (process{pid: p.PID, start: p.Start}):
			add(p, false)
		}
	}
	if k.root.pid == 0 && !bsdproc.FollowsDescendants {
		for _, p := range children[1] {
			if mayDescendFrom(self, p) {
				add(p, true)
			}
		}
	}
	k.known = known
	return found
}

// mayDescendFrom reports whether an orphan may be our descendant: it is younger than we are, and in
// our session. In the session of launchd (pid 1), that test is too wide: every program there has
// launchd as its parent, and so looks like an orphan. If we are in that session, the orphan must be
// in our process group instead.
func mayDescendFrom(self, orphan bsdproc.Process) bool {
	session := sessionOf(0)
	if orphan.Start < self.Start {
		return false
	}
	sessionIsEvidence := session > 1
	return orphan.Group == self.Group || sessionIsEvidence && sessionOf(orphan.PID) == session
}

func (k *descendantFinder) hasMark(pid int) bool {
	return k.mark != "" && slices.ContainsFunc(bsdproc.Environ(pid), func(v string) bool {
		marks, ok := strings.CutPrefix(v, markName+"=")
		return ok && slices.Contains(strings.Split(marks, ","), k.mark)
	})
}

// signal sends a signal to the command and its descendants, and returns their number.
func (k *descendantFinder) signal(s syscall.Signal) int {
	found := k.find()
	for _, p := range found {
		p.signal(s)
	}
	return len(found)
}

// below lists the living descendants of this process, without the outsiders, and without those for
// which skip returns true. These systems have no shepherd, so the root is always this process.
func below(_ int, skip func(pid int) bool) []process {
	return slices.DeleteFunc(own.find(), func(p process) bool { return outsiders.Has(p.pid) || skip(p.pid) })
}

// children lists all descendants, because macOS gives our orphans to launchd.
func children() (pids []int) {
	for _, p := range descendants() {
		pids = append(pids, p.pid)
	}
	return pids
}

func (process) name() string { return "process" }

// remaining counts the descendants of this process that are in its session. On macOS, all
// orphans of the session that are younger than this process count too.
//
// On Linux, the second result leaves out the processes that have the inherited file open. On macOS
// and FreeBSD, open files are not searched, so the two results are the same.
func remaining(inherited *os.File) (all, without int) {
	session := sessionOf(0)
	for _, p := range descendants() {
		if p.unsure || sessionOf(p.pid) == session {
			all++
		}
	}
	return all, all
}

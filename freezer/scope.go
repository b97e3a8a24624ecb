package freezer

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// scope decides which processes belong to the targets of an order, and which of these must not
// be stopped.
type scope struct {
	machine  bool
	roots    []int32 // the roots of trees
	sessions []int32
	listed   []int32          // processes that the order lists by pid
	named    map[int32]uint64 // the processes in s.listed and s.roots: pid to start time
	excluded map[int32]uint64 // processes that must not be stopped: pid to start time
}

// newScope returns the scope of an order's process targets; it ignores cgroups and file systems.
// The parameter requester is the pid of the process that ordered the freeze or the survey. The
// parameter guards lists the other guards, which must not be stopped because they have to thaw.
func newScope(o *Order, requester int, guards []process) (*scope, error) {
	if err := procfs.Check(); err != nil {
		return nil, err
	}
	s := &scope{named: map[int32]uint64{}, excluded: map[int32]uint64{}}
	for _, t := range o.Targets {
		if err := s.add(t); err != nil {
			return nil, err
		}
	}
	for _, pid := range append([]int{1, os.Getpid(), requester}, o.Except...) {
		if st, err := procfs.Read(pid); err == nil {
			s.excluded[st.PID] = st.Start
		}
	}
	for _, g := range append(guards, guardsWithJournals()...) {
		s.excluded[g.pid] = g.start
	}
	for pid := requester; pid > 1 && !o.Ancestors; {
		st, err := procfs.Read(pid)
		if err != nil {
			return nil, fmt.Errorf("find the ancestors of process %d: %w", requester, err)
		}
		s.excluded[st.PID] = st.Start
		pid = int(st.Parent)
	}
	for _, pid := range s.listed {
		if _, ok := s.excluded[pid]; ok {
			return nil, fmt.Errorf("%w: process %d", ErrSelf, pid)
		}
	}
	return s, nil
}

// add checks a target, and adds its processes to the scope.
func (s *scope) add(t Target) error {
	switch t.Kind {
	case KindMachine:
		s.machine = true
	case KindSession:
		if !sessionExists(t.PIDs[0]) {
			return fmt.Errorf("%w: there is no session %d", ErrNoTarget, t.PIDs[0])
		}
		s.sessions = append(s.sessions, int32(t.PIDs[0]))
	case KindTree, KindProcesses:
		for _, pid := range t.PIDs {
			if err := s.addNamed(t.Kind, pid); err != nil {
				return err
			}
		}
	}
	return nil
}

// addNamed adds a single process, or the root of a tree.
func (s *scope) addNamed(kind Kind, pid int) error {
	st, err := procfs.Read(pid)
	process := statusField(int32(pid), "Tgid")
	switch {
	case err != nil || st.Ended():
		return fmt.Errorf("%w: there is no process %d", ErrNoTarget, pid)
	case process != 0 && process != st.PID: // /proc/TID exists for threads, though /proc does not list it
		return fmt.Errorf("%w: %d is not a process, but a thread of process %d", ErrNoTarget, pid, process)
	case st.Flags&kernelThread != 0:
		return fmt.Errorf("%w: process %d is a kernel thread", ErrOrder, pid)
	case kind == KindTree:
		s.roots = append(s.roots, st.PID)
	case !s.isListed(st.PID):
		s.listed = append(s.listed, st.PID)
	}
	s.named[st.PID] = st.Start
	if isGuard(&st) {
		s.excluded[st.PID] = st.Start
	}
	return nil
}

// allNamedEnded reports whether all processes that the order names have ended.
func (s *scope) allNamedEnded() bool {
	for pid, start := range s.named {
		if (process{pid, start}).alive() {
			return false
		}
	}
	return true
}

// sessionExists reports whether a session has any process.
func sessionExists(sid int) bool {
	pids, err := allProcesses()
	return err == nil && slices.ContainsFunc(pids, func(pid int32) bool {
		got, err := unix.Getsid(int(pid))
		return err == nil && got == sid
	})
}

// isListed reports whether the order lists a process by its pid.
func (s *scope) isListed(pid int32) bool { return slices.Contains(s.listed, pid) }

// keepsOrphans reports whether a child still belongs to the target when its parent has ended.
// That is true if the target is the machine or a session. For these targets, a pass over the
// process table may miss the children of a process that ends during the pass. Only another pass
// can find them.
func (s *scope) keepsOrphans() bool { return s.machine || len(s.sessions) > 0 }

// tableEntry is a process that a pass over the process table (/proc) has found.
type tableEntry struct {
	procfs.Stat
	fds  pinned // open only if the target is the machine
	gone bool   // it ended before it could be read
}

// list calls visit with the pids of all processes that may belong to the target.
func (s *scope) list(visit func(pids []int32)) error {
	if s.machine || len(s.roots) > 0 || len(s.sessions) > 0 {
		return eachBatch(visit)
	}
	visit(slices.Clone(s.listed))
	return nil
}

// readProcess reads one process of the table. skip is true if the process certainly does not
// belong to the target.
func (s *scope) readProcess(pid int32) (e tableEntry, skip bool, err error) {
	e.fds = unpinned
	if s.machine {
		e.fds, e.Stat, err = pin(pid)
	} else {
		if len(s.roots) == 0 && !s.isListed(pid) {
			// getsid(2) is faster than reading /proc.
			sid, err := unix.Getsid(int(pid))
			if err == nil && !slices.Contains(s.sessions, int32(sid)) {
				return e, true, nil
			}
		}
		e.Stat, err = procfs.Read(int(pid))
	}
	if procfs.Gone(err) {
		e.PID, e.gone, err = pid, true, nil
	}
	return e, false, err
}

// markTarget marks the processes in a table that belong to the target. The table leaves out
// the processes that we have already stopped. The parameter held maps the pid of each such
// process to its parent's pid, so that their descendants are still found.
func (s *scope) markTarget(table []tableEntry, held map[int32]int32) []bool {
	marks := make([]bool, len(table))
	tree := s.treeMembers(table, held)
	for i := range table {
		p := &table[i]
		marks[i] = s.machine || tree[p.PID] || slices.Contains(s.sessions, p.Session) || s.isListed(p.PID)
	}
	return marks
}

// treeMembers returns the pids of the roots and all their descendants.
func (s *scope) treeMembers(table []tableEntry, held map[int32]int32) map[int32]bool {
	if len(s.roots) == 0 {
		return nil
	}
	children := map[int32][]int32{}
	for i := range table {
		children[table[i].Parent] = append(children[table[i].Parent], table[i].PID)
	}
	for pid, parent := range held {
		children[parent] = append(children[parent], pid)
	}
	tree := map[int32]bool{}
	next := slices.Clone(s.roots)
	for len(next) > 0 {
		pid := next[0]
		next = next[1:]
		if !tree[pid] { // the table was not read at one instant, so it may have cycles
			tree[pid] = true
			next = append(next, children[pid]...)
		}
	}
	return tree
}

// excludedPIDs returns the pids of the processes that must not be stopped.
func (s *scope) excludedPIDs() []int32 { return slices.Sorted(maps.Keys(s.excluded)) }

// excludes reports whether a process must not be stopped. This includes kernel threads and all
// guards.
func (s *scope) excludes(p *procfs.Stat) bool {
	start, ok := s.excluded[p.PID]
	return p.Flags&kernelThread != 0 || p.PID == 1 || ok && start == p.Start || isGuard(p)
}

// pinned is a pair of descriptors for one process: one to signal it, one to read /proc/PID/stat.
// They keep referring to that process, even if its pid is reused.
type pinned struct{ pidfd, stat int }

var unpinned = pinned{-1, -1}

// pin opens both descriptors for a process, and then reads its stat. The read fails if the
// process was reaped in between. So after a success, both descriptors belong to the same process.
func pin(pid int32) (fds pinned, st procfs.Stat, err error) {
	fds = unpinned
	fds.stat, err = unix.Open("/proc/"+strconv.Itoa(int(pid))+"/stat", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err == nil {
		fds.pidfd, err = unix.PidfdOpen(int(pid), 0)
	}
	if err == nil {
		st, err = procfs.ReadFrom(fds.stat)
	}
	if err == unix.EINVAL { // the pid was reused as a thread id
		err = unix.ESRCH
	}
	if err != nil {
		fds.close()
	}
	return fds, st, err
}

func (f *pinned) close() {
	for _, fd := range []int{f.pidfd, f.stat} {
		if fd >= 0 {
			_ = unix.Close(fd)
		}
	}
	*f = unpinned
}

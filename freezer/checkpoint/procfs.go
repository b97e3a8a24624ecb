package checkpoint

import (
	"slices"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// process contains the fields of proc_pid_stat(5) that this package needs.
type process struct {
	pid, parent, group, session int
	state                       byte
	start                       uint64 // clock ticks since boot
	ended                       bool
}

// lives is false for a process that has ended, and for the zero value.
func (p process) lives() bool { return p.pid != 0 && !p.ended }

func readProcess(pid int) (process, error) {
	s, err := procfs.Read(pid)
	return processOf(s), err
}

func processOf(s procfs.Stat) process {
	return process{
		pid: int(s.PID), parent: int(s.Parent), group: int(s.Group), session: int(s.Session), state: s.State, start: s.Start,
		ended: s.Ended(),
	}
}

// table is the process table, by pid.
type table map[int]process

func readTable() (table, error) {
	all, err := readAll()
	t := table{}
	for _, s := range all {
		t[int(s.PID)] = processOf(s)
	}
	return t, err
}

// readAll reads the state of all processes. It fails if /proc shows another pid namespace.
func readAll() ([]procfs.Stat, error) {
	if err := procfs.Check(); err != nil {
		return nil, err
	}
	return procfs.Table()
}

// descends reports whether a process descends from ancestor, or is ancestor itself.
func (t table) descends(pid, ancestor int) bool {
	for range len(t) {
		if pid == ancestor {
			return true
		}
		p, ok := t[pid]
		if !ok {
			return false
		}
		pid = p.parent
	}
	return false
}

// Processes lists a process and its descendants, each after its parent.
func Processes(root int) (pids []int, err error) {
	all, err := readAll()
	if err != nil || !slices.ContainsFunc(all, func(s procfs.Stat) bool { return int(s.PID) == root }) {
		return nil, err
	}
	pids = []int{root}
	for _, s := range procfs.Descendants(all, root) {
		pids = append(pids, int(s.PID))
	}
	return pids, nil
}

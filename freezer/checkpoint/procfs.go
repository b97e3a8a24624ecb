package checkpoint

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/internal/procfs"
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
	if err != nil {
		return process{}, err
	}
	return process{
		pid: int(s.PID), parent: int(s.Parent), group: int(s.Group), session: int(s.Session), state: s.State, start: s.Start,
		ended: s.Ended(),
	}, nil
}

// table is the process table, by pid.
type table map[int]process

func readTable() (table, error) {
	if self, err := os.Readlink("/proc/self"); err != nil || self != strconv.Itoa(os.Getpid()) {
		return nil, errors.New("/proc does not show our pid namespace: run mount -t proc proc /proc")
	}
	dir, err := os.Open("/proc")
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	names, err := dir.Readdirnames(-1)
	if err != nil {
		return nil, fmt.Errorf("read /proc: %w", err)
	}
	t := table{}
	for _, name := range names {
		if pid, err := strconv.Atoi(name); err == nil {
			if p, err := readProcess(pid); err == nil {
				t[pid] = p
			}
		}
	}
	return t, nil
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

// statusField returns a field of proc_pid_status(5), or "" if it cannot be read.
func statusField(pid int, field string) string {
	text, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/status")
	if err != nil {
		return ""
	}
	_, rest, _ := strings.Cut(string(text), "\n"+field+":\t")
	word, _, _ := strings.Cut(rest, "\n")
	return strings.TrimSpace(word)
}

// Processes lists a process and its descendants, each after its parent.
func Processes(root int) (pids []int, err error) {
	all, err := readTable()
	if err != nil {
		return nil, err
	}
	children := map[int][]int{}
	for pid, p := range all {
		children[p.parent] = append(children[p.parent], pid)
	}
	if _, ok := all[root]; ok {
		pids = []int{root}
	}
	for i := 0; i < len(pids); i++ {
		below := children[pids[i]]
		slices.Sort(below)
		pids = append(pids, below...)
		// The table was not read at one moment, so reused pids can make it circular. The loop
		// uses the children of each process only once, so it always ends.
		delete(children, pids[i])
	}
	return pids, nil
}

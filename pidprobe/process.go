package pidprobe

import (
	"errors"
	"fmt"
	"strconv"
)

var (
	// ErrPID is returned for a number that no process can have.
	ErrPID = errors.New("a pid must be a number from 1 to 2147483647")
	// ErrDead is returned when the process has ended.
	ErrDead = errors.New("the process has ended")
	// ErrUnsure is returned when it is not certain which process has the pid, because the pid
	// may have been reused.
	ErrUnsure = errors.New("the process cannot be identified for certain")
)

// Process identifies a process. Start and Boot may be zero if they are not known, and are then
// left out of comparisons.
type Process struct {
	Host  string // for the caller's use only: this package assumes that the process is on this host
	PID   int32
	Start uint64 // start time; on Linux in clock ticks since boot, as process 1 would read it (proc_pid_stat(5), field 22)
	Boot  string // the kernel's boot id (random(4))
	// Bare says that the pid has come with only a host name. It may then mean a process of a continued job, which
	// has its own pids. So it is not dead while such a process has that number.
	Bare bool
}

// Verdict says what is known about a process.
type Verdict int

const (
	Unknown Verdict = iota // the process may be alive or dead
	Alive
	Dead // it is certain that the process has ended
)

func (v Verdict) String() string {
	switch v {
	case Alive:
		return "alive"
	case Dead:
		return "dead"
	}
	return "unknown"
}

// ParsePID reads a pid in decimal. The error is [ErrPID].
func ParsePID(text string) (int32, error) {
	n, err := strconv.ParseUint(text, 10, 31)
	if err != nil || n == 0 {
		return 0, ErrPID
	}
	return int32(n), nil
}

// Lookup identifies the process that has a pid now. It returns [ErrDead] if no process has it,
// and [ErrUnsure] if its start time cannot be read. In a time namespace, Start may be 0 for a process outside.
func Lookup(pid int32) (Process, error) {
	if pid < 1 {
		return Process{}, ErrPID
	}
	p := Process{PID: pid}
	if Check(p) == Dead {
		return Process{}, fmt.Errorf("process %d: %w", pid, ErrDead)
	}
	st, ok := readStat(pid)
	if !ok {
		if Check(p) == Dead {
			return Process{}, fmt.Errorf("process %d: %w", pid, ErrDead)
		}
		return Process{}, fmt.Errorf("process %d: %w: its start time cannot be read", pid, ErrUnsure)
	}
	p.Boot = bootID()
	if st.nameable(pid) {
		p.Start = st.start
	}
	return p, nil
}

// Identify fills in p.Start from the process that has the pid now. If p.Start is already set,
// Identify checks only the boot id, not whether the process lives. On an error it returns p
// unchanged. The error is [ErrPID], [ErrDead] if the process has ended, or [ErrUnsure] if the
// start time cannot be read.
func Identify(p Process) (Process, error) {
	switch {
	case p.PID < 1:
		return p, ErrPID
	case p.ofAnotherBoot():
		return p, ErrDead
	case p.Start != 0:
		return p, nil
	}
	st, ok := readStat(p.PID)
	switch {
	case ok && !st.dead && st.start != 0: // a start time can be 0 early in a boot, but Start 0 means "not known"
		p.Start = st.start
		return p, nil
	case Check(p) == Dead:
		return p, ErrDead
	}
	return p, ErrUnsure
}

// Stopped reports whether a process of this host is certainly stopped by a signal now.
func Stopped(p Process) bool {
	if isKnownToRun(p.PID) { // the usual case at each handover
		return false
	}
	st, ok := readStat(p.PID)
	return ok && st.stopped && !p.ofAnotherBoot() && p.compare(st) == nil
}

func (p Process) ofAnotherBoot() bool {
	return p.Boot != "" && bootID() != "" && p.Boot != bootID()
}

// stat is the part of a process's state that this package uses. On Linux it comes from
// /proc/PID/stat.
type stat struct {
	start   uint64
	rounded bool // start may be off by one: see procfs.Unshift
	dead    bool
	stopped bool
}

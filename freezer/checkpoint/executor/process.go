package executor

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/pidprobe"
)

// jobOf returns the root of the process tree to save, which is normally pid. If pid is a lockersh,
// the root is its child, the command, because the connection of lockersh cannot be saved. A hold
// of lockersh names the shepherd above the command. The child may be another lockersh or a
// lockersh-checkpoint, so jobOf descends until it finds a different program.
func jobOf(pid int, hold *Hold) (int, error) {
	_, err := startOf(pid)
	if err != nil {
		return 0, fmt.Errorf("there is no process %d on this node", pid)
	}
	if hold != nil && hold.PID == pid && pidprobe.Check(pidprobe.Process{PID: int32(pid), Start: hold.Start}) == pidprobe.Dead {
		return 0, fmt.Errorf("process %d has ended, and another process has its number now", pid)
	}
	for isLockersh(pid) {
		all := slices.DeleteFunc(procfs.Of(pid).Children(), isSentinel)
		if command := procfs.Worker(pid); command != pid && command != 0 {
			all = []int{command} // a shepherd also adopts the command's daemons
		}
		switch {
		case len(all) == 0:
			return 0, fmt.Errorf("process %d is lockersh, which cannot be saved itself, and runs no command", pid)
		case len(all) > 1:
			return 0, fmt.Errorf("process %d is lockersh, which cannot be saved itself, and has %d children, of which a checkpoint can save only one: %s; %s",
				pid, len(all), nameProcesses(all), detachedRemedy)
		}
		pid = all[0]
	}
	return pid, nil
}

// isSentinel reports whether a child of lockersh is its sentinel, an idle cat (see package job). The
// command may be a cat too, but only the sentinel blocks all signals.
func isSentinel(pid int) bool {
	const all = ^uint64(1<<(syscall.SIGKILL-1) | 1<<(syscall.SIGSTOP-1)) // these two cannot be blocked
	blocked, _ := procfs.Of(pid).Signals("SigBlk")
	return procfs.Of(pid).Argv0() == "cat" && blocked == all
}

// isLockersh reports whether a process is a lockersh, its shepherd, or a program that runs a command
// for lockersh: lockersh-checkpoint, or the parent of a restarted job.
func isLockersh(pid int) bool {
	if slices.Equal(procfs.Of(pid).Args(), []string{parentName, underLockersh}) {
		return true
	}
	exe, err := os.Readlink("/proc/" + strconv.Itoa(pid) + "/exe")
	name := filepath.Base(strings.TrimSuffix(exe, " (deleted)")) // the program's file may have been replaced
	return err == nil && (name == "lockersh" || name == batch.Program)
}

// lockershAbove returns the unbroken chain of lockersh processes above pid, beginning with its
// parent. They all end when the process pid ends.
func lockershAbove(pid int) (all []int) {
	for p, err := parentOf(pid); err == nil && isLockersh(p); p, err = parentOf(p) {
		all = append(all, p)
	}
	return all
}

// tree returns pid, even if that process has ended, and all its descendants that can be found.
func tree(pid int) []int {
	all, _ := checkpoint.Processes(pid)
	return append(all, pid)
}

// startOf reads when a process began, in clock ticks since boot.
func startOf(pid int) (uint64, error) {
	s, err := procfs.Read(pid)
	return s.Start, err
}

// parentOf reads the number of a process's parent.
func parentOf(pid int) (int, error) {
	s, err := procfs.Read(pid)
	return int(s.Parent), err
}

// stateOf reads the state of a process's first thread; 0 if the process does not exist.
func stateOf(pid int) byte {
	s, _ := procfs.Read(pid)
	return s.State
}

// liveStateOf returns the state of a thread of the process that has not exited, or 0 if there is
// none. A process can outlive its first thread, for which stateOf then returns 'Z'.
func liveStateOf(pid int) byte {
	threads, _ := procfs.Of(pid).Threads()
	for _, t := range threads {
		if s, err := t.Stat(); err == nil && s.State != 'Z' && !s.Ended() {
			return s.State
		}
	}
	return 0
}

// lives reports whether a process exists and has not ended.
func lives(pid int) bool {
	s, err := procfs.Read(pid)
	return err == nil && !s.Ended()
}

// inSession reports whether a process is in a session, or descends from a process in it.
func inSession(pid, session int) bool {
	for pid > 1 {
		s, err := procfs.Read(pid)
		if err != nil {
			return false
		}
		if int(s.Session) == session {
			return true
		}
		pid = int(s.Parent)
	}
	return false
}

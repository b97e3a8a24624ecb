package bsdproc

import (
	"errors"
	"strings"

	"golang.org/x/sys/unix"
)

// FollowsDescendants says whether [AdoptOrphans], [DieWithParent] and [Environ] work.
const FollowsDescendants = false

const allProcesses = "kern.proc.all"

func table(name string, arg int) ([]Process, error) {
	entries, err := unix.SysctlKinfoProcSlice(name, arg)
	if err != nil {
		return nil, err
	}
	list := make([]Process, len(entries))
	for i := range entries {
		e := &entries[i]
		list[i] = Process{
			PID:     int(e.Proc.P_pid),
			Parent:  int(e.Eproc.Ppid),
			Group:   int(e.Eproc.Pgid),
			Start:   uint64(e.Proc.P_starttime.Nano() / 1000), // the kernel stores it at the fork
			Stopped: e.Proc.P_stat == stateStopped,
			Ended:   e.Proc.P_stat == stateZombie,
		}
	}
	return list, nil
}

func hidesProcesses() bool { return false }

// Boot returns the kernel's boot id, or "" if it cannot be read.
func Boot() string {
	id, _ := unix.Sysctl("kern.bootsessionuuid")
	return strings.ToLower(id)
}

// AdoptOrphans fails: on macOS, launchd adopts all orphans.
func AdoptOrphans() error { return errors.ErrUnsupported }

// DieWithParent fails: macOS sends no signal when the parent dies.
func DieWithParent() error { return errors.ErrUnsupported }

// Environ returns nil: macOS does not reliably show the environment of other processes.
func Environ(int) []string { return nil }

package bsdproc

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"os"
	"slices"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// FollowsDescendants says whether [AdoptOrphans], [DieWithParent] and [Environ] work.
const FollowsDescendants = true

const allProcesses = "kern.proc.proc" // one entry for each process, not for each thread

// The size of struct kinfo_proc (sys/user.h) on 64-bit machines, and the offsets of its fields.
// The struct begins with its own size.
const (
	entrySize = 1088
	atPID     = 72
	atParent  = 76
	atGroup   = 80
	atStart   = 336 // a struct timeval
	atState   = 388
)

var errLayout = errors.New("the process table has an unknown layout; only 64-bit FreeBSD is supported")

func table(name string, arg int) ([]Process, error) {
	// The kernel reports each start time as the boot time plus an offset, and changes the boot time
	// when the clock is set. After such a change, a live process would look like a new one with the
	// same pid. So parse subtracts the boot time, and this loop retries if the boot time changes
	// during the read.
	for {
		before, err := unix.SysctlTimeval("kern.boottime")
		if err != nil {
			return nil, err
		}
		data, err := unix.SysctlRaw(name, arg)
		if err != nil {
			return nil, err
		}
		after, err := unix.SysctlTimeval("kern.boottime")
		if err != nil {
			return nil, err
		}
		if *before == *after {
			return parse(data, uint64(before.Nano()/1000))
		}
	}
}

// parse reads entries of the process table. boot is the time of the boot in microseconds.
func parse(data []byte, boot uint64) (list []Process, err error) {
	order := binary.NativeEndian
	for e := range slices.Chunk(data, entrySize) {
		if len(e) != entrySize || order.Uint32(e) != entrySize {
			return nil, errLayout
		}
		list = append(list, Process{
			PID:     int(order.Uint32(e[atPID:])),
			Parent:  int(order.Uint32(e[atParent:])),
			Group:   int(order.Uint32(e[atGroup:])),
			Start:   order.Uint64(e[atStart:])*1e6 + order.Uint64(e[atStart+8:]) - boot,
			Stopped: e[atState] == stateStopped,
			Ended:   e[atState] == stateZombie,
		})
	}
	return list, nil
}

// hidesProcesses reports whether the kernel may answer ESRCH for a live process of another
// user (security(7)).
func hidesProcesses() bool {
	if os.Geteuid() == 0 {
		return false
	}
	return slices.ContainsFunc([]string{"see_other_uids", "see_other_gids", "see_jail_proc"}, func(name string) bool {
		on, err := unix.SysctlUint32("security.bsd." + name)
		return err == nil && on == 0
	})
}

// Boot returns the kernel's boot id, or "" if it cannot be read.
func Boot() string {
	id, _ := unix.SysctlRaw("kern.boot_id")
	return hex.EncodeToString(id)
}

// The commands PROC_REAP_ACQUIRE and PROC_PDEATHSIG_CTL of procctl(2), and its id type P_PID.
const (
	reapAcquire = 2
	deathSignal = 11
	byPID       = 0
)

// AdoptOrphans makes this process the parent of each descendant whose own parent ends.
func AdoptOrphans() error {
	_, _, errno := unix.Syscall6(unix.SYS_PROCCTL, byPID, uintptr(os.Getpid()), reapAcquire, 0, 0, 0)
	if errno != 0 && errno != unix.EBUSY { // EBUSY: this process adopts them already
		return os.NewSyscallError("procctl", errno)
	}
	return nil
}

// DieWithParent makes the kernel kill this process when its parent dies.
func DieWithParent() error {
	signal := int32(unix.SIGKILL)
	_, _, errno := unix.Syscall6(unix.SYS_PROCCTL, byPID, 0, deathSignal, uintptr(unsafe.Pointer(&signal)), 0, 0)
	if errno != 0 {
		return os.NewSyscallError("procctl", errno)
	}
	return nil
}

// Environ returns the environment with which a process was started, or nil if this user may not
// read it.
func Environ(pid int) []string {
	data, err := unix.SysctlRaw("kern.proc.env", pid)
	if err != nil {
		return nil
	}
	return strings.Split(string(data), "\x00")
}

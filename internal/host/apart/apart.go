// Package apart starts this program again as the first process of a new pid namespace, in which a saved
// job finds its old pids free.
//
// An ordinary user gets a user namespace for that, which maps only this user and the user's group, and
// a time namespace, in which the job's clocks go on from their saved values. Root needs neither: CRIU
// makes the time namespace itself. See namespaces(7).
//
// # Invariant
//
// An ordinary user's new process has one capability, CAP_CHECKPOINT_RESTORE, and only in its user namespace.
package apart

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Clocks are readings of CLOCK_MONOTONIC and CLOCK_BOOTTIME.
type Clocks struct{ Monotonic, Boot time.Duration }

// Now reads our clocks.
func Now() Clocks { return Clocks{read(unix.CLOCK_MONOTONIC), read(unix.CLOCK_BOOTTIME)} }

func read(clock int32) time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(clock, &now) // it fails only for an unknown clock
	return time.Duration(now.Nano())
}

// Process describes the new process. It has our standard streams, and a session of its own.
type Process struct {
	Argv, Env []string
	Inherit   []int    // further descriptors, which keep their numbers
	Reserved  []int    // the ids that the job needs; the process's threads and children avoid them
	Private   []string // directories in which the process gets an empty file system of its own
	Clocks    Clocks   // where the clocks begin; root's process keeps ours
}

// Start starts the process as a child of the calling thread, and returns its pid.
func Start(p Process) (pid int, err error) {
	s, err := p.prepare()
	if err != nil {
		return 0, err
	}
	for _, fd := range p.Inherit {
		s.add("pass a descriptor on", unix.SYS_FCNTL, uintptr(fd), unix.F_SETFD, 0)
	}
	s.execute("/proc/self/exe", p.Argv, p.Env)
	return s.start()
}

// Try makes the namespaces as [Start] does, for a process that ends at once.
func Try() error {
	s, err := Process{Clocks: Now()}.prepare()
	if err != nil {
		return err
	}
	pid, err := s.start()
	if err == nil {
		reap(pid)
	}
	return err
}

// prepare returns the system calls that set the namespaces up. The caller must start the script.
func (p Process) prepare() (*script, error) {
	limit, err := pidLimit()
	if err != nil {
		return nil, err
	}
	uid, gid := os.Geteuid(), os.Getegid()
	s := &script{namespaces: unix.CLONE_NEWPID | unix.CLONE_NEWNS}
	var offsets string
	if uid != 0 {
		offsets, err = p.Clocks.offsets()
		if err != nil {
			return nil, err
		}
		s.namespaces |= unix.CLONE_NEWUSER
		s.write("/proc/self/setgroups", "deny") // the kernel demands this before gid_map
		s.write("/proc/self/uid_map", fmt.Sprintln(uid, uid, 1))
		s.write("/proc/self/gid_map", fmt.Sprintln(gid, gid, 1))
	}
	s.add("start a session", unix.SYS_SETSID)
	s.add("separate the mounts", unix.SYS_MOUNT, s.text(""), s.text("/"), 0, unix.MS_REC|unix.MS_SLAVE)
	s.add("mount a new /proc", unix.SYS_MOUNT, s.text("proc"), s.text("/proc"), s.text("proc"), procFlags())
	for _, dir := range p.Private {
		s.add("mount a private "+dir, unix.SYS_MOUNT, s.text("tmpfs"), s.text(dir), s.text("tmpfs"), unix.MS_NOSUID|unix.MS_NODEV, s.text("mode=755"))
	}
	s.write("/proc/sys/kernel/ns_last_pid", strconv.Itoa(beforeFreeIDs(p.Reserved, limit)))
	if uid == 0 {
		return s, nil
	}
	s.add("make a time namespace", unix.SYS_UNSHARE, unix.CLONE_NEWTIME)
	s.write("/proc/self/timens_offsets", offsets)
	// Only newer kernels move a process into its new time namespace when it executes a program.
	s.open("/proc/self/ns/time_for_children", unix.O_RDONLY)
	s.addOnFile("enter the time namespace", unix.SYS_SETNS, unix.CLONE_NEWTIME)
	s.keepCapability(unix.CAP_CHECKPOINT_RESTORE)
	return s, nil
}

// procFlags returns the flags for the new /proc. In a user namespace, it must treat access times as the
// old one does (mount_namespaces(7)).
func procFlags() uintptr {
	flags := uintptr(unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC)
	var old unix.Statfs_t
	err := unix.Statfs("/proc", &old)
	switch {
	case err != nil:
	case old.Flags&unix.ST_NOATIME != 0:
		flags |= unix.MS_NOATIME
	case old.Flags&unix.ST_RELATIME == 0:
		flags |= unix.MS_STRICTATIME
	}
	if old.Flags&unix.ST_NODIRATIME != 0 {
		flags |= unix.MS_NODIRATIME
	}
	return flags
}

func pidLimit() (int, error) {
	text, err := os.ReadFile("/proc/sys/kernel/pid_max")
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(strings.TrimSpace(string(text)))
}

// freeIDs is how many ids the new process may need for its threads and for CRIU, until the job is restored.
const freeIDs = 500

// beforeFreeIDs returns an id that is followed by freeIDs unreserved ones below limit. It prefers the
// highest reserved id, so that the job's next children get the numbers that they would have had.
func beforeFreeIDs(reserved []int, limit int) int {
	next := limit
	for _, id := range slices.Backward(slices.Sorted(slices.Values(reserved))) {
		if next-id > freeIDs {
			return id
		}
		next = min(next, id)
	}
	return 1
}

// offsets returns the text for timens_offsets that sets the clocks to c. Offsets count from the
// machine's clocks, also if we are in a time namespace already (time_namespaces(7)).
func (c Clocks) offsets() (string, error) {
	text, err := os.ReadFile("/proc/self/timens_offsets")
	if os.IsNotExist(err) {
		return "", fmt.Errorf("the kernel has no time namespaces: %w", syscall.ENOSYS)
	}
	if err != nil {
		return "", err
	}
	var name string
	var monotonic, boot [2]time.Duration // seconds and nanoseconds
	_, err = fmt.Sscan(string(text), &name, &monotonic[0], &monotonic[1], &name, &boot[0], &boot[1])
	if err != nil {
		return "", fmt.Errorf("read /proc/self/timens_offsets: %w", err)
	}
	now := Now()
	return offsetLine(unix.CLOCK_MONOTONIC, monotonic[0]*time.Second+monotonic[1]+c.Monotonic-now.Monotonic) +
		offsetLine(unix.CLOCK_BOOTTIME, boot[0]*time.Second+boot[1]+c.Boot-now.Boot), nil
}

func offsetLine(clock int, offset time.Duration) string {
	t := unix.NsecToTimespec(int64(offset)) // its nanoseconds are never negative
	return fmt.Sprintln(clock, t.Sec, t.Nsec)
}

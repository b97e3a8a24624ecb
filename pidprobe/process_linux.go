package pidprobe

import (
	"strconv"
	"sync"

	"github.com/lockerd/lockerd/internal/ident"
	"github.com/lockerd/lockerd/internal/procfs"
	"golang.org/x/sys/unix"
)

// Check reports whether a process of this host is alive.
func Check(p Process) Verdict {
	if p.PID < 1 {
		return Unknown
	}
	if p.ofAnotherBoot() {
		return Dead
	}
	fd, err := unix.PidfdOpen(int(p.PID), 0)
	if err == nil {
		defer unix.Close(fd)
		if p.replaced() || ended(fd) {
			return Dead
		}
		return Alive
	}
	if err == unix.ESRCH {
		return Dead
	}
	// The kernel is older than 5.3, descriptors have run out, or p.PID is the id of a thread.
	return checkWithoutPidfd(p)
}

// checkWithoutPidfd is Check without a pidfd: it uses only kill(2) and /proc.
func checkWithoutPidfd(p Process) Verdict {
	err := unix.Kill(int(p.PID), 0)
	if err == unix.ESRCH {
		return Dead
	}
	st, ok := readStat(p.PID)
	switch {
	case ok && (st.dead || p.Start != 0 && st.start != p.Start):
		return Dead
	case ok:
		return Alive
	case err == nil && p.Start == 0:
		return Alive
	}
	return Unknown
}

// replaced reports whether another process certainly has p's pid now. It returns false if p.Start
// is not known, or /proc/PID/stat is unreadable. A caller that needs a pidfd for p must open the pidfd
// first, and then call replaced. If the start time still matches, the pidfd cannot refer to a
// process that has reused the pid.
func (p Process) replaced() bool {
	if p.Start == 0 {
		return false
	}
	st, ok := readStat(p.PID)
	return ok && st.start != p.Start
}

// ended reports whether all threads of a pidfd's process have ended. The process need not have
// been reaped.
func ended(pidfd int) bool {
	fds := []unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}
	for {
		n, err := unix.Poll(fds, 0)
		if err != unix.EINTR {
			return err == nil && n > 0
		}
	}
}

func readStat(pid int32) (stat, bool) {
	if !ownProc() {
		return stat{}, false
	}
	st, err := procfs.Read(int(pid))
	if err != nil {
		return stat{}, false
	}
	return stat{start: st.Start, dead: st.Ended(), stopped: st.State == 'T'}, true
}

// ownProc reports whether /proc shows our own pid namespace. In a container it may show the
// pid namespace of the host, in which the pids belong to other processes.
var ownProc = sync.OnceValue(func() bool { return procfs.Check() == nil })

// bootID returns the kernel's boot id, or "" if it cannot be read.
var bootID = sync.OnceValue(func() string {
	id, _ := procfs.BootID()
	return id
})

// Here returns a name for the scope in which our pids are valid: the boot id and, after a
// slash, our pid namespace (random(4), pid_namespaces(7)). With this name, a process is not
// confused with one of another container on the same host. If the namespace is not known, the
// name is the boot id alone. If the boot id is not known, the name is empty.
func Here() string {
	id := bootID()
	if inode, err := procfs.Self.Namespace("pid"); id != "" && err == nil {
		return ident.ParseBoot(id).In(strconv.FormatUint(inode, 10)).String()
	}
	return id
}

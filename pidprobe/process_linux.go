package pidprobe

import (
	"strconv"
	"sync"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/rules/ident"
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
	v := checkOurs(p)
	if v == Dead && p.Bare {
		return inContinuedJobs(p.PID)
	}
	return v
}

// checkOurs is Check for our own pid namespace.
func checkOurs(p Process) Verdict {
	fd, err := unix.PidfdOpen(int(p.PID), 0)
	if err == nil {
		defer unix.Close(fd)
		err := p.verify()
		if ended(fd) {
			return Dead
		}
		return verdictOf(err)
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
	case ok && st.dead:
		return Dead
	case ok:
		return verdictOf(p.compare(st))
	case err == nil && p.Start == 0:
		return Alive
	}
	return Unknown
}

// verdictOf converts the result of Process.verify.
func verdictOf(err error) Verdict {
	switch err {
	case nil:
		return Alive
	case ErrDead:
		return Dead
	}
	return Unknown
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

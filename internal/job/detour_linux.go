package job

import (
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// forkApart calls fork, which starts a child in our process group. It then makes a later setsid(2) safe.
//
// Under gVisor, setsid hangs the whole sandbox if the caller shares an orphaned group with a child. So there
// we move to another group first. A short-lived process founds that group, because setsid refuses a group's leader.
// That group alone would not do: gVisor then sends SIGHUP to the caller's group when a stopped job ends.
func forkApart(fork func() (int, error)) (pid int, err error) {
	if !procfs.IsGVisor() {
		return fork()
	}
	founder, err := syscall.ForkExec(sentinelProgram, []string{"cat"}, &syscall.ProcAttr{Sys: &syscall.SysProcAttr{Setpgid: true}})
	if err == nil {
		_ = unix.Kill(founder, unix.SIGKILL) // its group lasts until it is reaped
		defer func() { _, _ = reap(founder) }()
	}
	pid, err = fork()
	if err == nil {
		_ = unix.Setpgid(0, founder) // without a founder, we lead the new group, and stay in the session
	}
	return pid, err
}

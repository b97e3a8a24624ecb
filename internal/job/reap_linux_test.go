package job

import (
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// startClone starts a child that ends at once, and without SIGCHLD.
//
//go:norace
//go:nosplit
func startClone() (int, syscall.Errno) {
	pid, _, errno := syscall.RawSyscall6(syscall.SYS_CLONE, 0, 0, 0, 0, 0, 0)
	if pid == 0 && errno == 0 {
		_, _, _ = syscall.RawSyscall6(syscall.SYS_EXIT_GROUP, 0, 0, 0, 0, 0, 0)
	}
	return int(pid), errno
}

// Before Linux 4.7, wait4 treats a traced thread like such a clone. But the end of that thread causes SIGCHLD, so the
// reaper does not have to notice the end of this clone by itself.
func TestClonesAreReaped(t *testing.T) {
	pid, errno := startClone()
	if errno != 0 {
		t.Fatal(errno)
	}
	testwait.Until(t, "the end of the clone", func() bool { return hasEnded(pid) })
	j := &Job{changes: make(chan change), resume: make(chan bool)}
	go j.reapChildren(notifyChildren())
	reaped := false
	for c := range j.changes {
		reaped = c.pid == pid
		j.resume <- !reaped
	}
	if want := !procfs.IsGVisor(); reaped != want { // see reapChildren
		t.Errorf("the clone was reaped: %v, want %v", reaped, want)
	}
	if !reaped {
		_, _ = syscall.Wait4(pid, nil, syscall.WALL, nil)
	}
}

package job

import (
	"fmt"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/pidfd"
)

// Watch returns a Foreign for the process pid. The processes that it has started are found in
// two ways: they are its descendants, or they have id in their environment (see [Mark]).
func Watch(pid int, id string) (*Foreign, error) {
	fd := pidfd.Open(pid)
	if fd == nil {
		return nil, fmt.Errorf("cannot watch process %d: %w", pid, syscall.ESRCH)
	}
	session, err := unix.Getsid(pid)
	if err != nil {
		fd.Close()
		return nil, fmt.Errorf("cannot watch process %d: %w", pid, err)
	}
	return &Foreign{descendants: descendantFinder{root: pid, rootFD: fd, mark: id}, session: session}, nil
}

// Ended returns a channel that is closed when the process has ended.
func (f *Foreign) Ended() <-chan struct{} {
	return closedAfter(f.descendants.rootFD.Await)
}

// Over returns a channel that is closed when the command has finished. If the watched process exits
// normally, the channel is closed at once. If a signal kills the process, or it exits with 128+n,
// the channel stays open until the processes that it started in its own session have ended too: see Exit.Remains.
//
// For a process that is not our child, only Linux 6.15 and later report how it ended. On older kernels,
// Over assumes that a signal killed the process.
func (f *Foreign) Over() <-chan struct{} {
	return closedAfter(func() {
		f.descendants.rootFD.Await()
		remains := func(p process) bool {
			session, err := unix.Getsid(p.pid)
			return err == nil && session == f.session
		}
		found := f.descendants.find()
		if !slices.ContainsFunc(found, remains) || endedByItself(f.descendants.rootFD) {
			return
		}
		f.awaitEnd(remains)
	})
}

// reapTime is how long we wait until the parent has reaped an ended process. Only after that
// does the kernel report how the process ended.
const reapTime = time.Second

// endedByItself reports whether it is certain that no signal ended the process of a pidfd.
func endedByItself(fd *pidfd.Handle) bool {
	for until := time.Now().Add(reapTime); ; time.Sleep(searchPause) {
		status, err := fd.Status()
		if err != unix.EAGAIN || time.Now().After(until) {
			return err == nil && !BySignal(status)
		}
	}
}

// await waits until the process has ended.
func (p process) await() {
	fd := pidfd.Open(p.pid)
	defer fd.Close()
	if now, ok := readProcess(p.pid); ok && now.parent == p.parent {
		fd.Await()
	}
}

func (p process) isChildOf(q process) bool { return p.parent == q.pid }

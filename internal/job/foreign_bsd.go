//go:build darwin || freebsd

package job

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/bsdproc"
)

// Watch returns a Foreign for the process pid. The processes that it has started are found in
// two ways: they are its descendants, or they have id in their environment (see [Mark]). On
// macOS, id must be empty.
func Watch(pid int, id string) (*Foreign, error) {
	if id != "" && !bsdproc.FollowsDescendants {
		return nil, fmt.Errorf("macOS cannot find processes by their mark: %w", errors.ErrUnsupported)
	}
	p, err := bsdproc.Read(pid)
	if err != nil {
		return nil, fmt.Errorf("cannot watch process %d: %w", pid, err)
	}
	session, err := unix.Getsid(pid)
	if err != nil {
		return nil, fmt.Errorf("cannot watch process %d: %w", pid, err)
	}
	return &Foreign{descendants: descendantFinder{root: process{pid: pid, start: p.Start}, mark: id}, session: session}, nil
}

// Ended returns a channel that is closed when the process has ended.
func (f *Foreign) Ended() <-chan struct{} { return closedAfter(f.descendants.root.await) }

// Over returns a channel that is closed when the process has ended, and the processes that it
// started in its session have ended too. This differs from Linux 6.15 and later, where Over waits
// for those processes only if a signal ended the watched process.
func (f *Foreign) Over() <-chan struct{} {
	return closedAfter(func() {
		f.descendants.root.await()
		f.awaitEnd(func(p process) bool { return p.unsure || sessionOf(p.pid) == f.session })
	})
}

// isChildOf is false, so each process is judged by itself.
func (process) isChildOf(process) bool { return false }

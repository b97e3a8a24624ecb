package work

import (
	"context"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/holding/locker"
)

// Anchor implements keep.Anchor.
type Anchor struct {
	File *os.File // nil if no node watches the job
}

// Take implements keep.Anchor.
func (a *Anchor) Take(ctx context.Context, l *locker.Locker) error {
	fresh, err := l.Anchor(ctx)
	if err != nil {
		return err
	}
	a.Close()
	a.File = fresh
	return nil
}

// AwaitClose relies on the node never writing to an anchor. It does not call read(2), because a process of
// the job can make the socket blocking.
func (a *Anchor) AwaitClose(ctx context.Context) {
	file := a.File
	raw, err := file.SyscallConn()
	if err != nil {
		return
	}
	stop := context.AfterFunc(ctx, func() { _ = file.SetReadDeadline(time.Now()) })
	defer stop()
	_ = raw.Read(func(fd uintptr) bool {
		n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		return n != 0
	})
}

// Close implements keep.Anchor.
func (a *Anchor) Close() { _ = a.File.Close() }

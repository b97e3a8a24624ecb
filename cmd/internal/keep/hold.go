package keep

import (
	"context"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/holder"
)

// AnchorTime is how long a holder waits for the node of its host to give it an anchor.
const AnchorTime = 5 * time.Second

// A Hold is a granted lock. While the driver runs, only its errands may use the field Anchor.
type Hold struct {
	Lock *client.Locker
	// Anchor is a file that keeps the lock while any process has it open. It is nil if no node watches
	// the job. The lock then ends with the process that the hold names.
	Anchor *os.File

	named string // the rest of the job, as the cluster knows it
}

// NewHold takes an anchor for a lock that has been granted, if the host has a node.
func NewHold(l *client.Locker) *Hold {
	return &Hold{Lock: l, Anchor: takeAnchor(context.Background(), l)}
}

// Anchored reports whether the hold has an anchor.
func (h *Hold) Anchored() bool { return h.Anchor != nil }

// CloseAnchor closes this process's copy of the anchor. Call it after the release: if the shepherd is
// killed, that copy keeps the hold.
func (h *Hold) CloseAnchor() { _ = h.Anchor.Close() }

func takeAnchor(ctx context.Context, l *client.Locker) *os.File {
	ctx, cancel := context.WithTimeout(ctx, AnchorTime)
	defer cancel()
	anchor, err := l.Anchor(ctx)
	if err != nil {
		return nil
	}
	return anchor
}

// renewAnchor carries holder.TakeAnchor out.
func (h *Hold) renewAnchor(ctx context.Context) holder.Event {
	anchor := takeAnchor(ctx, h.Lock)
	if anchor == nil {
		return holder.AnchorRefused{}
	}
	h.CloseAnchor()
	h.Anchor = anchor
	return h.watchAnchor(ctx)
}

// watchAnchor waits until the node has closed the anchor, or ctx has ended. The node never writes to an
// anchor. watchAnchor does not call read(2), because a process of the job can make the socket blocking.
func (h *Hold) watchAnchor(ctx context.Context) holder.Event {
	anchor := h.Anchor
	raw, err := anchor.SyscallConn()
	if err != nil {
		return holder.AnchorClosed{}
	}
	stop := context.AfterFunc(ctx, func() { _ = anchor.SetReadDeadline(time.Now()) })
	defer stop()
	_ = raw.Read(func(fd uintptr) bool {
		n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		return n != 0
	})
	return holder.AnchorClosed{}
}

// move ties the hold to another process. The cluster then forgets the names of the rest.
func (h *Hold) move(ctx context.Context, pid int) holder.Moved {
	err := h.Lock.Move(ctx, pid)
	if err == nil {
		h.named = ""
	}
	return holder.Moved{Reply: replyOf(err)}
}

// nameRest carries holder.NameRest out.
func (h *Hold) nameRest(ctx context.Context, rest string) holder.Named {
	if rest == h.named {
		return holder.Named{Reply: holder.Accepted}
	}
	err := h.Lock.KeptBy(ctx, rest)
	if err == nil {
		h.named = rest
	}
	return holder.Named{Reply: replyOf(err)}
}

func replyOf(err error) holder.Reply {
	switch {
	case err == nil:
		return holder.Accepted
	case errors.Is(err, client.ErrUnsupported), errors.Is(err, client.ErrLost):
		return holder.Impossible
	}
	return holder.Failed
}

// release carries holder.Release out.
func (h *Hold) release(r holder.Release) holder.Released {
	ctx, cancel := context.WithTimeout(context.Background(), r.Patience)
	defer cancel()
	var err error
	switch r.As {
	case holder.Finished:
		err = h.Lock.Finish(ctx, uint8(r.Status))
	case holder.NoResult:
		err = h.Lock.Unlock(ctx)
	case holder.Postponed:
		err = h.Lock.Postpone(ctx)
	case holder.NotRun:
		err = h.Lock.Undo(ctx)
	}
	return holder.Released{Outcome: OutcomeOf(err), Err: err}
}

// OutcomeOf translates the result of a release.
func OutcomeOf(err error) holder.Outcome {
	switch {
	case errors.Is(err, client.ErrSuspended):
		return holder.Suspended
	case errors.Is(err, client.ErrLost):
		return holder.AlreadyLost
	case err == nil, errors.Is(err, client.ErrUncertain):
		return holder.Confirmed
	}
	return holder.Unconfirmed
}

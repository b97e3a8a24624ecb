package locker

import (
	"context"
	"fmt"
	"math"
	"strings"
	"unicode"

	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// process is a process of this host.
type process struct {
	pid   int32
	start uint64 // 0 if unknown
}

// process returns the process that owns the hold.
func (h *hold) process() process {
	if p := h.moved.Load(); p != nil {
		return *p
	}
	return process{int32(h.l.opts.PID), h.l.start}
}

// Move ties the current hold to another process of this host. The hold keeps its fence, owner, time
// limit and anchors, and the end of the former process no longer ends it. A later Lock uses
// Options.PID again.
//
// Move also works after the former process has died, as long as an anchor keeps the hold. On a host
// without a node, a hold with Options.Notice waits two seconds for Move instead.
//
// Move returns [ErrLost] if the hold has ended, and [ErrUnsupported] at a server of IPC::Locker. A
// hold that is only ending (see Options.Notice) can still be moved.
func (l *Locker) Move(ctx context.Context, pid int) error {
	if pid < 1 || pid > math.MaxInt32 {
		return fmt.Errorf("%d is not a pid: pids go from 1 to %d", pid, math.MaxInt32)
	}
	h, err := l.liveHold("cannot move a hold")
	if err != nil {
		return err
	}
	to := process{pid: int32(pid)}
	if p, err := pidprobe.Lookup(to.pid); err == nil {
		to.start = p.Start
	}
	q := l.newRequest(transport.VerbMove)
	q.PID, q.Start, q.Boot = to.pid, to.start, l.boot
	if err := h.amend(ctx, q); err != nil {
		return err
	}
	h.moved.Store(&to)
	return nil
}

// KeptBy tells the cluster which processes keep the current hold after its command has ended, for
// example "cc1 (4711), sleep (4712)". Users see the text in [Locker.Why]. KeptBy cuts it to 512 bytes.
// An empty text removes the last one, and so does [Locker.Move]. The errors are those of Move.
func (l *Locker) KeptBy(ctx context.Context, text string) error {
	return l.KeptFor(ctx, fact.KeptLeftovers, text)
}

// oneLine replaces the control characters of a text, and cuts the text to so many bytes.
func oneLine(text string, control rune, most int) string {
	text = strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return control
		}
		return r
	}, text)
	if len(text) > most {
		text = strings.ToValidUTF8(text[:most-len("...")], "") + "..."
	}
	return text
}

// liveHold returns the current hold, unless it is known to have ended. The parameter lack ends the
// error for a server of IPC::Locker.
func (l *Locker) liveHold(lack string) (*hold, error) {
	switch h := l.current.Load(); {
	case h == nil || h.hasLost() && !h.ending.Load():
		return nil, ErrLost
	case h.proto == 1:
		return nil, fmt.Errorf("%w: %v is a server of IPC::Locker, which %s", ErrUnsupported, h.at, lack)
	default:
		return h, nil
	}
}

// amend sends a request about the hold. It uses a new connection, because the hold's own one belongs
// to the monitor.
func (h *hold) amend(ctx context.Context, q transport.Request) error {
	q.Locks, q.Fence, q.ID = h.Locks, h.Fence, h.ID
	r := h.l.retries()
	r.hurry()
	return h.l.tryServers(ctx, r, dial, func(c *conn) error {
		defer c.close()
		if err := c.requireNode(ctx); err != nil {
			return err
		}
		return c.confirm(ctx, &q)
	})
}

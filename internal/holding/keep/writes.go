package keep

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/holdtime"
)

// pinPause is the time between two tries to pin a hold before its job starts.
const pinPause = 500 * time.Millisecond

// IsWhole reports whether a hold excludes all other jobs from one of its locks.
func IsWhole(o *locker.Options, g locker.Grant) bool {
	takesSlots := func(name string) bool {
		_, hasAmount := o.Amounts[name]
		asksForSlots := hasAmount || o.Slots > 0
		// Take counts names if the locks are no pools. The holder of a whole pool gets numbers too.
		// The grant of a guest does not say whether its numbers are all.
		mayBePart := o.Take > 0 || o.Ticket != ""
		return asksForSlots || mayBePart && len(g.SlotsOf(name)) > 0
	}
	return !o.Shared && slices.ContainsFunc(g.Locks, func(name string) bool { return !takesSlots(name) })
}

// LacksNode reports whether a server has answered that this host has no node, which would sync after a kill.
func (h *Hold) LacksNode() bool { return h.noNode }

// watchWrites carries holder.WatchWrites out.
func (j Job) watchWrites(ctx context.Context) holder.Event {
	e, seen := j.Processes.AwaitWrites(ctx)
	if !seen {
		return nil
	}
	return e
}

// watchWritesAlone is watchWrites for a stand-in, which has no holder. The file may be closed when lockersh continues,
// so the stand-in leaves its path in the memo.
func (j Job) watchWritesAlone(ctx context.Context) {
	terms := j.terms.get()
	if !terms.AwaitsWrites() {
		return
	}
	e, seen := j.Processes.AwaitWrites(ctx)
	if seen {
		j.Processes.SetMemo(e.Path)
		terms.Writes.Path = e.Path
		j.terms.set(terms)
	}
}

// missedWrites returns the path of writes that only a stand-in has seen, or "".
func (j Job) missedWrites() string {
	if j.Processes == nil || !j.terms.get().AwaitsWrites() {
		return ""
	}
	return j.Processes.Memo()
}

// renewalTerms include the missed writes, because a renewal cannot wait until the holder has heard of them.
func (j Job) renewalTerms() holder.Terms {
	missed := j.missedWrites()
	terms := j.terms.get()
	terms.Writes.Path = cmp.Or(terms.Writes.Path, missed)
	return terms
}

// awaitPin keeps a job from its first write until its lock can no longer fail over. In an outage, the job
// waits as a paused one would.
func (c *CommandCall) awaitPin(ctx context.Context, l *locker.Locker) *Failure {
	for {
		asking, cancel := context.WithTimeout(ctx, holdtime.PingTimeout)
		err := l.ConfirmPin(asking)
		cancel()
		switch {
		case err == nil:
			return nil
		case errors.Is(err, locker.ErrLost), errors.Is(err, locker.ErrRefused), errors.Is(err, locker.ErrUnsupported), ctx.Err() != nil:
			return &Failure{Status: holder.StatusLost, Err: fmt.Errorf("the command was not started, because its hold could not be pinned: %w", err)}
		}
		failure := c.Sleep(pinPause)
		if failure != nil {
			return failure
		}
	}
}

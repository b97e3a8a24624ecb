package waitnews

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// This file has the one line that tells a user at a terminal who holds the lock, and the place in the queue.

// announceAfter is how long lockersh waits before it tells the user at a terminal why.
const announceAfter = 2 * time.Second

// announceWait prints one line about a wait that has lasted for announceAfter.
func (s Reporter) announceWait(ctx context.Context, l *locker.Locker) {
	for ctxtime.Sleep(ctx, announceAfter) == nil {
		if l.InQueue() {
			if reason := s.waitReason(ctx, l); ctx.Err() == nil {
				outlet.Notice(s.Quiet, "waiting: %s", reason)
			}
			return
		}
	}
}

// waitReason describes the first of the wanted locks that is an obstacle.
func (s Reporter) waitReason(ctx context.Context, l *locker.Locker) string {
	ctx, cancel := context.WithTimeout(ctx, query.ExplainTime)
	defer cancel()
	for i, name := range s.Locks {
		why, err := l.Why(ctx, name)
		if err != nil {
			break // IPC::Locker does not support Why
		}
		if isObstacle(why, l.User()) || i == len(s.Locks)-1 {
			return summary(why, l.User())
		}
	}
	return query.ShowNames(s.Locks) + " is held by " + transport.Printable(l.WaitedFor())
}

// isObstacle reports whether a lock is held or paused, or the owner's request needs its stopped slots or the room that its cap keeps.
func isObstacle(why api.Why, owner string) bool {
	lacksSlots := func(b api.Barred) bool { return !b.Elsewhere && transport.FromUTF8(b.Owner) == owner }
	return why.Holds > 0 || why.Paused != nil || slices.ContainsFunc(why.Barred, lacksSlots) || waiterOf(why, owner).Hindrance == api.HindranceRoom
}

// obstacle is explain.Obstacle, with the reason why the owner gets no idle slot.
func obstacle(why api.Why, owner string) string {
	if reason := explain.IdleReason(why, owner); reason != "" {
		return explain.Obstacle(why) + "; " + reason
	}
	return explain.Obstacle(why)
}

// summary gives the holder of a lock, the owner's place in the queue and the usual duration of a run.
func summary(why api.Why, owner string) string {
	line := explain.Name(why.Lock)
	barred := slices.IndexFunc(why.Barred, func(b api.Barred) bool { return transport.FromUTF8(b.Owner) == owner })
	switch {
	case barred >= 0:
		line += " is held back: your request " + explain.Lack(why.Barred[barred])
	case len(why.Holders) > 0:
		h := why.Holders[0]
		line += fmt.Sprintf(" is %s by %s (for %s)", explain.Held(h.Hold), explain.Name(h.Owner), explain.Duration(h.GrantedAgo))
		if why.Holds > 1 {
			line += fmt.Sprintf(" and %d more", why.Holds-1)
		}
		if wait := explain.Wait(h.Hold); wait != "" && h.Doubt == nil { // watchHolders reports a doubt
			line += "; " + wait
		}
	case why.Paused != nil:
		line += " is held back"
		if explain.GrantStop(why) == "" { // otherwise the obstacle has the cause
			line += " (see lockctl pauses)"
		}
	default:
		line += " is kept for an earlier request"
	}
	line += obstacle(why, owner)
	if own := waiterOf(why, owner); explain.WaitsForTurn(why, own) {
		line += "; your request is deferred: " + explain.Deferral(why, own)
	} else if own.Place > 0 && !own.Deferred {
		line += fmt.Sprintf("; your place is %d of %d", own.Place, why.Queue)
	}
	if why.Usual != nil {
		line += "; a run usually takes " + explain.Duration(*why.Usual)
	}
	return line
}

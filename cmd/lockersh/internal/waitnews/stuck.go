package waitnews

import (
	"cmp"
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

// This file warns of a wait that may never end: behind a silent host, a stuck hold, left work, a drain, or an ancestor.

// stuckEvery is the time between two looks at the server's news. If the news is overdue, the server must be
// asked. Later waiters then look less often, so that a long queue causes little load.
const stuckEvery = 3 * time.Second

// watchHolders prints one line if the wait is behind a silent host, left work, or a hold that may never end. An unwatched
// hold is usual on hosts without a node, so it counts only if the user sees explanations of waits.
func (s Reporter) watchHolders(ctx context.Context, l *locker.Locker, explains bool) {
	toldOfWork := false
	for pause := time.Duration(0); ctxtime.Sleep(ctx, pause) == nil; {
		pause = cmp.Or(pause, stuckEvery)
		if !l.InQueue() {
			continue
		}
		holds, told := l.Obstacles()
		h := mostStuck(holds)
		var err error
		pause = stuckEvery
		if !told {
			var place int
			h, place, err = s.stuckHolder(ctx, l)
			pause = stuckEvery*time.Duration(len(s.Locks)) + time.Duration(place-1)*time.Second
		}
		switch {
		case err != nil:
			pause = time.Minute // a server of IPC::Locker, or an outage
		case h == nil || ctx.Err() != nil:
		case told && h.Writes != nil && h.Writes.Gone != 0: // syncForKilledHolders says what the wait needs
		case explain.Silent(*h) || h.Stranded:
			outlet.Notice(s.Quiet, "waiting: %s", stuckText(h))
			return
		case isLeftWork(*h):
			if !toldOfWork {
				outlet.Notice(s.Quiet, "waiting: %s", stuckText(h))
			}
			toldOfWork = true
		case explains:
			outlet.Notice(s.Quiet, "waiting: %s", stuckText(h))
			explains = false
		}
	}
}

// stuckFor is the least time between two looks of watchForStuckHold. It outlasts the restart of an agent.
const stuckFor = 15 * time.Second

// watchForStuckHold prints one line if the same hold needs a person at two looks in a row. It asks the server, whose
// news leaves out some of these holds. Left work does not count, because that keeps a lock under flock too.
func (s Reporter) watchForStuckHold(ctx context.Context, l *locker.Locker) {
	var suspect uint64 // a fence
	for pause := stuckFor; ctxtime.Sleep(ctx, pause) == nil; {
		h, place, err := s.stuckHolder(ctx, l)
		pause = stuckFor + time.Duration(place)*time.Second // a long queue causes little load
		switch {
		case err != nil || h == nil || !explain.Stuck(*h) || !h.NeedsPerson || isLeftWork(*h):
			suspect = 0
		case h.Fence == suspect:
			fmt.Fprintln(outlet.Stderr(), "lockersh: waiting:", stuckText(h))
			return
		default:
			suspect = h.Fence
		}
	}
}

// watchDrain prints one line if a drain of this host holds the request back. It sends no request.
func (s Reporter) watchDrain(ctx context.Context, l *locker.Locker) {
	for pause := time.Duration(0); ctxtime.Sleep(ctx, pause) == nil; pause = stuckEvery {
		if drain, ok := l.Drain(); ok {
			outlet.Notice(s.Quiet, "waiting: %s", explain.Drain(drain))
			return
		}
	}
}

// watchAncestors prints one line if an ancestor's hold is in the way. Like the warning of a deadlock, it ignores --quiet.
// It sends no request.
func watchAncestors(ctx context.Context, l *locker.Locker) {
	for pause := time.Duration(0); ctxtime.Sleep(ctx, pause) == nil; pause = stuckEvery {
		holds, _ := l.Obstacles()
		i := slices.IndexFunc(holds, func(h locker.HoldInfo) bool { return h.OfAncestor })
		if i >= 0 {
			fmt.Fprintf(outlet.Stderr(), "lockersh: waiting: %s is held by process %d, an ancestor of this call; if that process waits for this call, both hang: leave out one of the two locks\n",
				transport.Printable(holds[i].Lock), holds[i].PID)
			return
		}
	}
}

// ReportStuck explains why the command has not run, if a hold that may never end is in its way. It
// ignores --quiet, because a schedule would otherwise stop for good without a word. If the lock is busy,
// it also names left work that is too young for the alarm, because the job that has left it prints nothing.
func (s Reporter) ReportStuck(ctx context.Context, l *locker.Locker, busy bool) {
	h, _, _ := s.stuckHolder(ctx, l)
	if h != nil && (explain.Stuck(*h) || busy && !s.Quiet && isLeftWork(*h)) {
		fmt.Fprintln(outlet.Stderr(), "lockersh: not run:", stuckText(h)+waitAdvice(h))
	}
}

// isLeftWork reports whether only the processes of an ended command keep a hold, and nobody has asked them to end.
func isLeftWork(h api.Hold) bool {
	return h.KeptFor == api.KeptForCutShort && h.Ending == nil && !h.Stranded && !explain.Silent(h)
}

func leftWorkAdvice(h *api.Hold) string {
	if h.Outside { // a plain break waits for a container that lockersh cannot stop
		return "and if the lock stays held, run " + explain.BreakNowCommand(h.Fence, h.Lock)
	}
	return "or run " + explain.BreakCommand(h.Fence, h.Lock) + "; start a server with setsid, so that it keeps no lock"
}

func stuckText(h *api.Hold) string {
	if isLeftWork(*h) {
		return fmt.Sprintf("%s is held by %s, whose command on %s has ended, but the lock is kept by %s; end that work, %s",
			explain.Name(h.Lock), explain.Name(h.Owner), explain.HostOf(*h), explain.Name(h.KeptBy), leftWorkAdvice(h))
	}
	return fmt.Sprintf("%s is held by %s, but %s", explain.Name(h.Lock), explain.Name(h.Owner), explain.Doubt(*h))
}

// mostStuck returns a hold that may never end, or else one whose host is silent, or else one of left work, or nil.
func mostStuck(holds []locker.HoldInfo) *api.Hold {
	var stuck, left *api.Hold
	for _, h := range holds {
		h.Lock, h.Owner = transport.ToUTF8(h.Lock), transport.ToUTF8(h.Owner)
		stuck = moreStuck(stuck, api.Hold(h))
		if left == nil && isLeftWork(api.Hold(h)) {
			left = new(api.Hold(h))
		}
	}
	return cmp.Or(stuck, left)
}

func moreStuck(stuck *api.Hold, h api.Hold) *api.Hold {
	rank := func(h api.Hold) (n int) {
		if explain.Stuck(h) {
			n += 2
		}
		if explain.Silent(h) {
			n++
		}
		return n
	}
	if rank(h) > 0 && (stuck == nil || rank(h) > rank(*stuck)) {
		return &h
	}
	return stuck
}

// stuckHolder is like mostStuck, but asks for the holds of the wanted locks. It also returns our place in a queue.
func (s Reporter) stuckHolder(ctx context.Context, l *locker.Locker) (stuck *api.Hold, place int, err error) {
	ctx, cancel := context.WithTimeout(ctx, query.ExplainTime)
	defer cancel()
	var left *api.Hold
	for _, name := range s.Locks {
		why, err := s.why(ctx, l, name)
		if err != nil {
			return stuck, 0, err
		}
		for _, h := range why.Holders {
			stuck = moreStuck(stuck, h.Hold)
		}
		commandRuns := slices.ContainsFunc(why.Holders, func(h api.Holder) bool { return !isLeftWork(h.Hold) })
		if left == nil && len(why.Holders) > 0 && !commandRuns {
			left = &why.Holders[0].Hold
		}
		place = why.Queue
		for _, w := range why.Waiters {
			if transport.FromUTF8(w.Owner) == l.User() {
				place = w.Place
			}
		}
	}
	return cmp.Or(stuck, left), place, nil
}

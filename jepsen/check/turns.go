package check

import (
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/jepsen/history"
)

// userOf returns USER for an owner of the form HOST_PID_USER. Any other owner is a user of its own.
func userOf(owner string) string { return owner[strings.LastIndexByte(owner, '_')+1:] }

// mayBeFair reports whether a request to make the pool fair may have had its effect before some time.
func mayBeFair(pairs []history.Pair, lock string, before time.Duration) bool {
	return slices.ContainsFunc(pairs, func(p history.Pair) bool {
		return p.Call.F == history.Count && p.Call.Fair && p.Call.Locks[0] == lock && p.Call.Time < before && p.Type() != history.Fail
	})
}

// turn returns from when on later requests must not pass w. A fair pool may defer w until its user's earlier
// requests, and those with a higher priority, are over.
func (w waiter) turn(pairs []history.Pair, lock string) time.Duration {
	turn := w.since
	if !mayBeFair(pairs, lock, w.until) {
		return turn
	}
	ahead := map[uint64]bool{} // fences
	for _, p := range pairs {
		isOfUser := p.Call.Index != w.Call.Index && userOf(p.Call.Owner) == userOf(w.Call.Owner) && slices.Contains(p.Call.Locks, lock)
		ranksFirst := p.Call.Time <= w.since || p.Call.Priority > w.Call.Priority && p.Call.Time < w.until
		requestsAhead := p.Call.F == history.Acquire && ranksFirst
		releasesAhead := p.Call.F == history.Release && ahead[p.Call.Fence]
		switch {
		case !isOfUser || !requestsAhead && !releasesAhead:
		case !p.Done: // that request is judged by itself
			return w.until
		case p.Type() == history.Info: // a hold may be left behind until its limit
			turn = max(turn, p.Return.Time+p.Call.Limit)
		default:
			turn, ahead[p.Return.Fence] = max(turn, p.Return.Time), true
		}
	}
	return turn
}

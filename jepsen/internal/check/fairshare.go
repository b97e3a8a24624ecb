package check

import (
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// This file adapts the starvation check of starved.go to pools with fair-share scheduling (lockctl slots --fair).
//
// A plain pool grants in FIFO order, so each later request that is granted first counts towards a waiter's
// starvation. A fair pool defers a request while its user has an equal share of the slots, and rightly
// lets other users pass. The functions here find out how long the pool may defer a waiter, and count only
// the grants that overtake it afterwards. docs/design/lock-table.md has the rules, under "No job starves in a pool".

// userOf returns USER for an owner of the form HOST_PID_USER. Any other owner is a user of its own.
func userOf(owner string) string { return owner[strings.LastIndexByte(owner, '_')+1:] }

// roundLength is how often a fair pool grants each slot before it admits the oldest waiter of each user.
const roundLength = 4

// longestRound returns the most grants that a round of the pool can have had before some time. It is 0 if the pool was never fair.
func longestRound(pairs []history.Pair, lock string, before time.Duration) int {
	count, users := 0, map[string]bool{}
	for _, p := range pairs {
		switch {
		case !slices.Contains(p.Call.Locks, lock) || p.Call.Time >= before:
		case p.Call.F == history.Acquire:
			users[userOf(p.Call.Owner)] = true
		case p.Call.F == history.Count && p.Call.Fair && p.Type() != history.Fail:
			count = max(count, p.Call.Slots)
		}
	}
	if count == 0 {
		return 0
	}
	return roundLength * max(count, len(users))
}

// overtakers counts the later requests that got the lock before w, without those that a fair pool may prefer.
func (w waiter) overtakers(pairs, grants []history.Pair, lock string, lawful []fenceRange) int {
	round := longestRound(pairs, lock, w.until)
	if round == 0 {
		return w.passed(grants, w.since, lawful)
	}
	over, served := w.deferredUntil(pairs, lock)
	return max(w.passed(grants, over, lawful), w.passed(grants, served, lawful)-round)
}

// deferredUntil looks at the earlier requests of w's user, and those with a higher priority. A fair pool admits w when these are over,
// or a round after they are served. A request is served when it has held the lock for as long as it had waited.
func (w waiter) deferredUntil(pairs []history.Pair, lock string) (over, served time.Duration) {
	over, served = w.since, w.since
	ahead := map[uint64]bool{} // fences
	for _, p := range pairs {
		isOfUser := p.Call.Index != w.Call.Index && userOf(p.Call.Owner) == userOf(w.Call.Owner) && slices.Contains(p.Call.Locks, lock)
		ranksFirst := p.Call.Time <= w.since || p.Call.Priority > w.Call.Priority && p.Call.Time < w.until
		requestsAhead := p.Call.F == history.Acquire && ranksFirst
		releasesAhead := p.Call.F == history.Release && ahead[p.Call.Fence]
		switch {
		case !isOfUser || !requestsAhead && !releasesAhead:
		case !p.Done: // that request is judged by itself
			return w.until, w.until
		case p.Type() == history.Info: // a hold may be left behind until its limit
			over = max(over, p.Return.Time+p.Call.Limit)
			served = max(served, over)
		case releasesAhead:
			over = max(over, p.Return.Time)
		default:
			waited := p.Return.Time - p.Call.Time
			over, served, ahead[p.Return.Fence] = max(over, p.Return.Time), max(served, p.Return.Time+waited), true
		}
	}
	return over, served
}

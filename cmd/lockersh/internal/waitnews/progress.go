package waitnews

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/transport"
)

// This file reports the changes of a long wait for --verbose, such as a new holder or a better place in the queue.
//
// lockersh --verbose adds a line when the holders or the waiter's place have changed, at most once a minute. Beyond
// place 600 it looks less often, but at least every ten minutes.

const (
	// progressEvery is the least time between two reports of --verbose about one wait.
	progressEvery = time.Minute

	// progressPerPlace makes the waiters far back in a queue ask less often, so that it causes little load.
	progressPerPlace = 100 * time.Millisecond

	// progressLocks limits the locks in one report.
	progressLocks = 4
)

// followWait reports the changes of a wait until ctx ends. look describes the wanted locks in their order, as far as
// it can. told is the result of look that the user has seen.
func followWait(ctx context.Context, owner string, told []api.Why, look func() []api.Why, report func(line string)) {
	for ctxtime.Sleep(ctx, progressInterval(told, owner)) == nil {
		now := look()
		if len(now) < len(told) || ctx.Err() != nil {
			continue
		}
		if line := progress(told, now, owner); line != "" {
			report(line)
			told = now
		}
	}
}

func progressInterval(locks []api.Why, owner string) (interval time.Duration) {
	for _, why := range locks {
		interval += time.Duration(waiterOf(why, owner).Place) * progressPerPlace
	}
	return min(max(interval, progressEvery), 10*progressEvery)
}

// progress describes the first locks that have news for the owner, or returns "".
func progress(told, now []api.Why, owner string) string {
	var news []string
	for i, why := range now {
		var old api.Why
		if i < len(told) {
			old = told[i]
		}
		newcomer := slices.IndexFunc(why.Holders, func(h api.Holder) bool {
			return !slices.ContainsFunc(old.Holders, func(o api.Holder) bool { return o.Fence == h.Fence })
		})
		switch own, before := waiterOf(why, owner), waiterOf(old, owner); {
		case own.Place == 0: // the grant is on its way
		case newcomer >= 0:
			why.Holders = why.Holders[newcomer:] // the summary names the first one
			news = append(news, summary(why, owner))
		case own.Deferred != before.Deferred, own.Hindrance != before.Hindrance, own.Place != before.Place && !own.Deferred, why.Holds != old.Holds, why.Stopped != old.Stopped:
			news = append(news, summary(why, owner))
		}
	}
	return strings.Join(news[:min(len(news), progressLocks)], ". ")
}

// waiterOf returns the owner's waiter, or the zero value.
func waiterOf(why api.Why, owner string) api.Waiter {
	for _, w := range why.Waiters {
		if transport.FromUTF8(w.Owner) == owner {
			return w
		}
	}
	return api.Waiter{}
}

package explain

import (
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/transport"
)

// Deferral tells a user why a request is deferred. It names no place, because later requests can still pass this one.
func Deferral(why api.Why, w api.Waiter) string {
	if w.Hindrance == api.HindranceFiller {
		return "a preemptible job with a negative priority is a filler, so other jobs go first"
	}
	share := "your share of a fair pool"
	if why.Portion > 0 {
		share = fmt.Sprintf("your fair share (%d of %d slots)", why.Portion, why.Slots)
	}
	return "you have at least " + share + " running or in line, so other users go first"
}

// WaitsForTurn reports whether only the rule of a fair pool defers a waiter. A waiter that is passed over, lacks
// stopped slots or is at a cap is deferred too, but would wait in any pool.
func WaitsForTurn(why api.Why, w api.Waiter) bool {
	if d := w.Delay; d != nil {
		return d.Cause == api.DelayDeferred || d.Cause == api.DelayFiller
	}
	h := w.Hindrance
	return w.Deferred && !w.Away && (h == "" || h == api.HindranceFiller) && !isBarred(why, w)
}

// teamLines describes the fairness and the time limit of a pool, and what the fairness means for the user's own waiters.
func teamLines(why api.Why, yours func(owner string) bool) (lines []string) {
	lock := Name(why.Lock)
	if why.MaxHold > 0 {
		lines = append(lines, fmt.Sprintf("%s demands a time limit of at most %s", lock, Duration(why.MaxHold)))
	}
	if why.Portion > 0 {
		lines = append(lines, fmt.Sprintf("%s is a fair pool: a job is deferred while its user has at least %d of its slots running or in line", lock, why.Portion))
	}
	own := slices.DeleteFunc(slices.Clone(why.Waiters), func(w api.Waiter) bool { return !yours(transport.FromUTF8(w.Owner)) })
	if i := slices.IndexFunc(own, func(w api.Waiter) bool { return WaitsForTurn(why, w) }); i >= 0 {
		subject := "your request is deferred: "
		if len(own) > 1 {
			subject = "you have deferred requests: "
		}
		lines = append(lines, subject+Deferral(why, own[i]))
	}
	if why.Portion > 0 && slices.ContainsFunc(own, func(w api.Waiter) bool { return w.Priority != 0 && !w.Displaces && w.Hindrance != api.HindranceFiller }) {
		lines = append(lines, "--priority buys no turn in a fair pool: it orders only your own deferred jobs, and can preempt jobs that allow it")
	}
	return lines
}

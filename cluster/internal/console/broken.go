package console

// This file tells what has come of a break. Only the history says how a hold has ended, so only its records can show that a job has stopped.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/cluster/internal/question"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/internal/rules/request"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

const (
	// The address of an outcome names at most so many locks of a hold, and stays short enough for a proxy.
	maxFollowed, maxFollowedBytes = 2 * maxNames, schema.MaxName

	// clockSlack is how far this node's clock may be ahead of the leader's. Beyond it, a break finds no evidence.
	clockSlack = time.Minute
)

// brokenHold is what the button of a break has known of its hold.
type brokenHold struct {
	fence     schema.Fence
	locks     []string // the first ones
	hasMore   bool
	hasGuests bool
	since     int64 // the hold has not ended before this Unix time
}

// brokenHoldQuery returns the query for readBrokenHold.
func brokenHoldQuery(h *schema.Hold, hasGuests bool) url.Values {
	since := time.Now().Add(-clockSlack).Truncate(clockSlack)
	about := url.Values{"of": {"break"}, "id": {fmt.Sprint(h.Fence)}, "since": {fmt.Sprint(since.UnixMilli())}}
	size := 0
	for i, lock := range h.Locks {
		size += len(lock)
		if i == maxFollowed || size > maxFollowedBytes {
			about.Set("more", "1")
			break
		}
		about.Add("name", lock)
	}
	if hasGuests {
		about.Set("guests", "1")
	}
	return about
}

func readBrokenHold(about url.Values, fence uint64) brokenHold {
	since, _ := strconv.ParseInt(about.Get("since"), 10, 64) // 0 is no limit
	return brokenHold{schema.Fence(fence), first(about["name"], maxFollowed).Rows, about.Has("more"), about.Has("guests"), since}
}

// breakOutcome follows one hold.
func (c *Console) breakOutcome(ctx context.Context, visibility access.Visibility, b brokenHold) (outcome, error) {
	if !visibility.Sees(b.locks) {
		return outcome{}, errors.New("a lock rule hides this name from you")
	}
	var states []string
	for _, lock := range b.locks {
		a, err := c.node.Inquire(ctx, question.Question{Topic: question.Locks, Visibility: visibility, Lock: lock})
		if err != nil {
			return outcome{}, err
		}
		if i := slices.IndexFunc(a.Locks.Holds, func(h api.Hold) bool { return h.Fence == uint64(b.fence) }); i >= 0 {
			return stillHeld(a.Locks.Holds[i]), nil
		}
		state, err := c.lockState(ctx, visibility, lock, a.Locks.Holds)
		if err != nil {
			return outcome{}, err
		}
		states = append(states, state)
	}
	if b.hasMore {
		states = append(states, "The page of locks has its other locks.")
	}
	state, job, err := c.endOfJob(ctx, visibility, b)
	return outcome{state, strings.Join(slices.Insert(states, 0, "The hold is over"+job+"."), " ")}, err
}

// lockState says in a sentence who has a lock now.
func (c *Console) lockState(ctx context.Context, visibility access.Visibility, lock string, holds []api.Hold) (string, error) {
	a, err := c.node.Inquire(ctx, question.Question{Topic: question.Pools, Visibility: visibility, Lock: lock})
	isWhole := func(h api.Hold) bool { return len(slotsOf(h, lock)) == 0 }
	switch name := shortName(lock); {
	case len(a.Pools) > 0 && a.Pools[0].Count > 0 && !slices.ContainsFunc(holds, isWhole):
		pool := a.Pools[0]
		return fmt.Sprintf("%s has %d of %d slots in use%s.", name, pool.Used+pool.Elsewhere, pool.Count, asFarAsSeen(visibility)), err
	case len(holds) == 1:
		h := holds[0]
		user := cmp.Or(transport.FromUTF8(h.User), account.OfOwner(transport.FromUTF8(h.Owner)))
		return fmt.Sprintf("%s is held by %s.", name, elide(rowName(user, schema.Process{Host: h.Host, PID: h.PID}), maxPhrase)), err
	case len(holds) > 1:
		return fmt.Sprintf("%s has %d holders.", name, len(holds)), err
	case visibility != nil: // a job that also has a hidden lock may hold this one
		return name + " has no holder that you may see.", err
	default:
		return name + " is free.", err
	}
}

func asFarAsSeen(visibility access.Visibility) string {
	if visibility == nil {
		return ""
	}
	return ", as far as lock rules let you see"
}

// endOfJob returns the final state of a break, and a clause about the job of its hold.
func (c *Console) endOfJob(ctx context.Context, visibility access.Visibility, b brokenHold) (state, clause string, _ error) {
	q, locks := history.Query{Since: b.since, Fence: b.fence, Limit: 1}, b.locks[:1]
	if b.hasGuests { // a guest may have only one of the locks
		q, locks = history.Query{Since: b.since}, b.locks
	}
	var own *history.Record
	guestMayRun := b.hasGuests && b.hasMore
	family := map[schema.Fence]bool{b.fence: true} // the latest records come first, so a parent comes before its guests
	for _, lock := range locks {
		q.Lock = []byte(lock)
		_, err := history.Source(c.node.History).Walk(ctx, q, func(r *history.Record) bool {
			switch {
			case r.Kind == history.Gap:
				guestMayRun = b.hasGuests
			case r.Kind == history.Hold && r.Fence == b.fence && visibility.Sees(r.Locks):
				own = new(*r)
				return true
			case r.IsHold() && family[r.Under]:
				family[r.Fence], guestMayRun = true, guestMayRun || !r.Reserved && !r.ShowsStop()
			}
			return false
		}, nil)
		if err != nil {
			return "", "", err
		}
	}
	switch {
	case own == nil || !own.Reserved && !own.ShowsStop():
		return unproven, ", but nothing shows that its job has ended, so it may still run", nil
	case guestMayRun:
		return unproven, ", but a job that ran inside it may still run", nil
	case own.Reserved:
		return done, "", nil
	case own.Exit.AwaitsStatus():
		return done, ", and its job has ended or released it", nil
	}
	return done, ", and its job has ended", nil
}

func slotsOf(h api.Hold, lock string) []uint32 {
	return request.Part(h.Numbers, h.Takes, len(h.Locks), slices.Index(h.Locks, transport.ToUTF8(lock)))
}

// partsOf names what a hold has of each of its locks.
func partsOf(h api.Hold) (parts []string) {
	for _, lock := range transport.ListFromUTF8(h.Locks) {
		parts = append(parts, partOf(lock, slotsOf(h, lock)))
	}
	return parts
}

func stillHeld(h api.Hold) outcome {
	verb := " is"
	if len(h.Locks) > 1 || len(h.Numbers) > 1 {
		verb = " are"
	}
	held, e := elide(joined(partsOf(h)), 2*maxPhrase)+verb+" still held", h.Ending
	isBroken := e != nil && e.Cause == schema.CauseBroken.String()
	switch {
	case isBroken:
	case h.Stranded: // the table refuses a plain break in this case and in the next
		return outcomeOf(stuck, "%s: %s.", held, withButtons(explain.Doubt(h), true))
	case h.Suspended != nil && h.Suspended.Ending:
		return outcomeOf(stuck, "%s, because its saved job may still run on %s: press Break again later.", held, explain.HostOf(h))
	default:
		return outcomeOf(untouched, "%s, and the hold is not broken: press its button again.", held)
	}
	left := e.Left
	if e.NoticeLeft != nil {
		left = *e.NoticeLeft
	}
	switch {
	case e.Awaits == api.AwaitsGuests:
		return outcomeOf(underWay, "%s, until the jobs inside that hold have ended.", held)
	case explain.Silent(h), explain.AwaitsWrites(h), h.Stranded:
		return outcomeOf(stuck, "%s: %s.", held, withButtons(explain.Doubt(h), true))
	case !e.Late && left > 0:
		return outcomeOf(underWay, "%s: %s.", held, explain.GoneWithin(span(left).String()))
	case h.PID == 0:
		return outcomeOf(stuck, "%s: end its job, or press Break now.", held)
	}
	return outcomeOf(stuck, "%s: end pid %d on %s, or press Break now.", held, h.PID, explain.HostOf(h))
}

package client

import (
	"context"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/internal/holding/outer"
)

// Reentrant uses a hold that the caller already has, instead of returning [ErrDeadlock]: the Hold from which
// the context comes, or that of a lockersh which runs this program. That hold must have the wanted locks,
// and be exclusive unless the call is [Shared]. It keeps its own limits, and the call does not release it.
// Reentrant excludes slots, [Ticket] and [Once].
func Reentrant() Option {
	return Option{func(o *Options) error { o.reentrant = true; return nil }}
}

// wanted returns how many of Locks a request needs at least.
func (o *Options) wanted() int {
	if o.All {
		return len(o.Locks)
	}
	return 1
}

// checkNesting returns ErrDeadlock if the request would wait for the holds from which ctx comes.
func (c *Client) checkNesting(ctx context.Context, o *Options) error {
	left := len(o.Locks)
	for _, name := range o.Locks {
		if h, ok := ctx.Value(holdKey{c, name}).(*Hold); ok && !o.Try && h.excludes(name, o) {
			left--
		}
		if left < o.wanted() {
			return fmt.Errorf("%w: the caller already holds the lock %q", ErrDeadlock, name)
		}
	}
	return nil
}

// nameOuterHolds lets the cluster see whether the request waits for the program's own lockersh, and then
// calls fail.
func (o *Options) nameOuterHolds(holds []outer.Hold, fail context.CancelCauseFunc) {
	for _, h := range holds {
		o.Inside = append(o.Inside, h.Outer)
	}
	if len(holds) > 0 {
		o.Hooks.Deadlock = func(cycle string) {
			fail(fmt.Errorf("%w: %s; this program runs below lockersh: take each lock in one place, or use client.Reentrant", ErrDeadlock, cycle))
		}
	}
}

// borrowOwn returns a part of a Hold from which ctx comes, or nil if none covers the request.
func (c *Client) borrowOwn(ctx context.Context, o *Options) *Hold {
	for _, name := range o.Locks {
		h, ok := ctx.Value(holdKey{c, name}).(*Hold)
		if !ok || !h.locker.Locked() {
			continue
		}
		locks := slices.DeleteFunc(slices.Clone(o.Locks), func(name string) bool { return !h.covers(name, o) })
		if len(locks) >= o.wanted() {
			return &Hold{client: c, lender: h, grant: Grant{Locks: locks[:o.wanted()], Fence: h.Fence()}}
		}
	}
	return nil
}

// borrowOuter is like borrowOwn for the holds of lockersh. It asks the cluster, because the environment
// can outlast a hold, or be meant for another cluster.
func (c *Client) borrowOuter(ctx context.Context, o *Options, holds []outer.Hold) (*Hold, error) {
	for _, h := range slices.Backward(holds) {
		var locks []string
		for _, name := range o.Locks {
			covered, err := c.outerCovers(ctx, *o, h, name)
			if err != nil {
				return nil, err
			}
			if covered {
				locks = append(locks, name)
			}
			if len(locks) == o.wanted() {
				return &Hold{client: c, grant: Grant{Locks: locks, Fence: h.Common}}, nil
			}
		}
	}
	return nil, nil
}

func (c *Client) outerCovers(ctx context.Context, o Options, h outer.Hold, name string) (bool, error) {
	if checkWord("owner", h.Owner) != nil {
		return false, nil
	}
	o.User, o.Locks = h.Owner, []string{name}
	l := c.base.sibling(o)
	fences, err := l.HeldFences(ctx)
	if err != nil || !slices.Contains(fences, h.Fence) {
		return false, err
	}
	mode := h.Mode
	if mode == "mixed" { // a guest, or a hold with amounts: only the cluster knows the mode of each lock
		mode, err = l.modeOf(ctx, h.Fence, name)
	}
	return mode == "exclusive" || mode == "shared" && o.Shared, err
}

// modeOf returns the mode in which a hold has a lock, or "".
func (l *Locker) modeOf(ctx context.Context, fence uint64, name string) (string, error) {
	why, err := l.Why(ctx, name)
	for _, h := range why.Holders {
		if h.Fence != fence {
			continue
		}
		if i := slices.Index(h.Locks, why.Lock); i >= 0 && i < len(h.Modes) {
			return h.Modes[i], nil
		}
		return h.Mode, nil
	}
	return "", err
}

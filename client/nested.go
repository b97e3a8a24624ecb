package client

import (
	"context"
	"fmt"
	"os"
	"slices"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/holding/outer"
	"github.com/lockerd/lockerd/transport"
)

// Reentrant uses a hold that the caller already has, instead of returning [ErrDeadlock]: the Hold from which
// the context comes, or that of a lockersh which runs this program. That hold must have the wanted locks,
// and be exclusive unless the call is [Shared]. It keeps its own limits, and the call does not release it.
// Reentrant excludes slots, [Ticket] and [Once].
func Reentrant() Option {
	return Option{func(o *request) error { o.reentrant = true; return nil }}
}

// wanted returns how many of Locks a request needs at least.
func (o *request) wanted() int {
	if o.All {
		return len(o.Locks)
	}
	return 1
}

// enclosing returns the Holds from which ctx comes and which still last, the innermost first.
func (c *Client) enclosing(ctx context.Context) (holds []*Hold) {
	for h, _ := ctx.Value(holdKey{c}).(*Hold); h != nil; h = h.parent {
		if !h.released.Load() && h.locker.Locked() {
			holds = append(holds, h)
		}
	}
	return holds
}

// nesting has the holds that cannot end while a request waits.
type nesting struct {
	own      []*Hold      // see Client.enclosing
	lockersh []outer.Hold // the outermost first
}

func (c *Client) nestingOf(ctx context.Context) nesting {
	return nesting{c.enclosing(ctx), outer.Current(os.Getenv(outer.Variable))}
}

// check returns ErrDeadlock if the program's own holds certainly exclude the request.
func (n nesting) check(o *request) error {
	left := len(o.Locks)
	for _, name := range o.Locks {
		if !o.Try && slices.ContainsFunc(n.own, func(h *Hold) bool { return h.excludes(name, o) }) {
			left--
		}
		if left < o.wanted() {
			return fmt.Errorf("%w: the caller already holds the lock %q", ErrDeadlock, name)
		}
	}
	return nil
}

// declare names the holds in the request, so that the cluster can find a cycle through them. Such a cycle
// calls fail.
func (n nesting) declare(o *request, fail context.CancelCauseFunc) {
	for _, h := range n.lockersh {
		o.Inside = append(o.Inside, h.Outer)
	}
	for _, h := range slices.Backward(n.own) {
		o.Inside = append(o.Inside, transport.Outer{Fence: h.grant.Fence, ID: h.grant.ID})
	}
	o.Inside = o.Inside[max(0, len(o.Inside)-transport.MaxInside):]
	if len(o.Inside) > 0 {
		o.Hooks.Deadlock = func(cycle string) { fail(fmt.Errorf("%w: %s", ErrDeadlock, cycle)) }
	}
}

// advise adds a remedy to an ErrDeadlock.
func (n nesting) advise(err error, reentrantHelps bool) error {
	remedy := "take all the locks and slots that the work needs in one call"
	if len(n.lockersh) > 0 {
		remedy = "this program runs below lockersh: " + remedy
	}
	if reentrantHelps {
		remedy += ", or use client.Reentrant"
	}
	return fmt.Errorf("%w; %s", err, remedy)
}

// allowsReentrant reports whether the other options can be combined with Reentrant.
func (o *request) allowsReentrant() bool {
	return o.Slots == 0 && o.Take == 0 && o.Amounts == nil && o.Ticket == "" && o.Once == 0
}

// reentrantHelps reports whether the request would succeed with Reentrant.
func (c *Client) reentrantHelps(ctx context.Context, o *request, n nesting) bool {
	if o.reentrant || !o.allowsReentrant() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, locker.AnswerTime)
	defer cancel()
	h, _ := c.borrow(ctx, o, n) // after an error, the other remedy is enough
	return h != nil
}

// borrow returns a part of an enclosing hold, or nil if none covers the request.
func (c *Client) borrow(ctx context.Context, o *request, n nesting) (*Hold, error) {
	if h := c.borrowOwn(o, n.own); h != nil {
		return h, nil
	}
	return c.borrowOuter(ctx, o, n.lockersh)
}

// borrowOwn is borrow for the program's own holds. It prefers the earlier locks of the request.
func (c *Client) borrowOwn(o *request, holds []*Hold) *Hold {
	for _, name := range o.Locks {
		i := slices.IndexFunc(holds, func(h *Hold) bool { return h.covers(name, o) })
		if i < 0 {
			continue
		}
		h := holds[i]
		locks := slices.DeleteFunc(slices.Clone(o.Locks), func(name string) bool { return !h.covers(name, o) })
		if len(locks) >= o.wanted() {
			return &Hold{client: c, lender: h, grant: locker.Grant{Locks: locks[:o.wanted()], Fence: h.Fence()}}
		}
	}
	return nil
}

// borrowOuter is like borrowOwn for the holds of lockersh. It asks the cluster, because the environment
// can outlast a hold, or be meant for another cluster.
func (c *Client) borrowOuter(ctx context.Context, o *request, holds []outer.Hold) (*Hold, error) {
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
				return &Hold{client: c, grant: locker.Grant{Locks: locks, Fence: h.Common}}, nil
			}
		}
	}
	return nil, nil
}

func (c *Client) outerCovers(ctx context.Context, o request, h outer.Hold, name string) (bool, error) {
	if locker.CheckWord("owner", h.Owner) != nil {
		return false, nil
	}
	o.User, o.Locks = h.Owner, []string{name}
	l := c.group.Member(o.Options)
	fences, err := l.HeldFences(ctx)
	if err != nil || !slices.Contains(fences, h.Fence) {
		return false, err
	}
	mode := h.Mode
	if mode == "mixed" { // a guest, or a hold with amounts: only the cluster knows the mode of each lock
		mode, err = l.ModeOf(ctx, h.Fence, name)
	}
	return mode == "exclusive" || mode == "shared" && o.Shared, err
}

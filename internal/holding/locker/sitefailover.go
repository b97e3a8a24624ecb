package locker

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/internal/settings/sitefailover"
)

// A prelude is a question that comes before a request, such as for the site's failover time. It can last for a
// whole outage, which matters for Options.Once and for the failover of a silent holder.
type prelude struct {
	asker *Locker       // keeps the connection for the request
	began time.Duration // see attempt.began
	lost  time.Time     // see retries.lost
	spent time.Duration // see retries.limitTry
	used  atomic.Bool
}

// continuePrelude lets the first attempt after a prelude go on where the prelude has ended. It returns
// the time that the prelude has taken.
func (a *attempt) continuePrelude() time.Duration {
	p := a.opts.prelude
	if p == nil {
		return 0
	}
	used := p.used.Swap(true)
	if used {
		return 0
	}
	a.began, a.retries.lost = p.began, p.lost
	a.servers.Promote(p.asker.servers.first()) // otherwise Lock would wait for a silent home once more
	c := p.asker.takeIdle()
	if c == nil {
		return p.spent
	}
	c.idle = nil
	if c.overdue.locker != nil {
		c.overdue.locker = a.Locker
	}
	a.keepIdle(c)
	return p.spent
}

// AskSiteFailover gets the servers' default for Failover, with the retries of a Lock. The result is 0 if the
// site has none, or if [New] refuses the options. The next Lock with these options counts the wait as its own.
func (o *Options) AskSiteFailover(ctx context.Context) (d time.Duration, err error) {
	l, err := New(*o)
	if err != nil {
		return 0, nil // the caller's own New reports that
	}
	ctx, retries, end := o.beginPrelude(ctx, l)
	defer end()
	err = l.tryServers(ctx, retries, connect, func(c *conn) error {
		features, err := c.askVersion(ctx, true)
		if err != nil {
			c.close()
			return err
		}
		l.keepIdle(c)
		d, err = sitefailover.Announced(features)
		if err != nil {
			return fmt.Errorf("%w: lock server %v: %w", ErrRefused, c.at, err)
		}
		return nil
	})
	return d, err
}

// beginPrelude returns the context and the retries for the questions of l. After end, the next Lock with these
// options continues the prelude.
func (o *Options) beginPrelude(ctx context.Context, l *Locker) (_ context.Context, _ *retries, end func()) {
	began, retries := o.now(), l.retries()
	ctx, stop := retries.limitTry(ctx, &l.opts, 0)
	return ctx, retries, func() {
		stop()
		o.prelude = &prelude{asker: l, began: began, lost: retries.lost, spent: o.now() - began}
	}
}

// BeginTry makes the questions of l a part of a try. They use the returned context, and the next Lock with
// these options has only the time that is left at the call of end. The deadline is zero if the try has none.
func (o *Options) BeginTry(ctx context.Context, l *Locker) (_ context.Context, deadline time.Time, end func()) {
	ctx, retries, end := o.beginPrelude(ctx, l)
	if retries.deadline != nil {
		deadline = time.Now().Add(retries.tryTime())
	}
	return ctx, deadline, end
}

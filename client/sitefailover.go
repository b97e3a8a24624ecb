package client

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/internal/settings/sitefailover"
)

// A prelude is the question for the site's failover time, which comes before a request. It can last for a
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
	c := p.asker.takeIdle()
	if c == nil {
		return p.spent
	}
	c.idle = nil
	if c.overdue.locker != nil {
		c.overdue.locker = a.Locker
	}
	a.servers.Promote(c.at) // otherwise Lock would leave it, and wait for a silent home once more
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
	began, retries := o.now(), l.retries()
	ctx, stop := retries.limitTry(ctx, o, 0)
	defer stop()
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
	o.prelude = &prelude{asker: l, began: began, lost: retries.lost, spent: o.now() - began}
	return d, err
}

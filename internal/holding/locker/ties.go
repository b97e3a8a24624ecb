package locker

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"time"

	"github.com/lockerd/lockerd/internal/conn/tie"
)

// newTies returns the ties for Lockers with these options, or nil if they get none. A hold
// that can move to another process must not depend on this one.
func (c *commons) newTies(o *Options) *tie.Manager {
	declared := tie.IsSole() || o.Simulated != nil && o.Simulated.Sole != nil
	sole := declared && o.Autounlock
	if o.Dial != nil || !o.Tied && !sole {
		return nil
	}
	k := &tie.Manager{Config: c.tieConfig(o)}
	if !sole {
		k.NewInheritance = func() tie.Inheritance { return new(tie.Descriptors) }
	}
	if p := o.Simulated; p != nil {
		if p.DialTie == nil {
			return nil
		}
		k.Resolve = func(_ context.Context, name string) []string { return []string{name} }
		k.Dial = func(ctx context.Context, name, _ string, _ tie.Mark) (net.Conn, error) { return p.DialTie(ctx, name) }
		if p.Sole != nil {
			p.Sole(k)
		} else {
			k.NewInheritance = p.NewInheritance
		}
	}
	return k
}

func (c *commons) tieConfig(o *Options) tie.Config {
	return tie.Config{
		Names: c.servers.Names, Resolve: addressesOf, Dial: o.dialTie, Home: c.home.name,
		Process:   fmt.Sprintf("user %s\nlogin %s\npid %d\nhostname %s\nstart %d\nboot %s\n", o.User, cmp.Or(o.login(), o.User), o.PID, c.host, c.start, c.boot),
		Unsettled: func() bool { return c.unsettled.count() > 0 },
	}
}

// Deputize is for the helpers of lockersh. It opens the ties of a deputy to the servers of o: see tie.Delegate.
// It waits briefly for the first ones. They are kept until this process ends, unless a node watches it. The
// result may be nil.
func Deputize(ctx context.Context, o Options, secret tie.Secret) *tie.Manager {
	l, err := New(o)
	if err != nil || l.opts.Dial != nil {
		return nil
	}
	k := &tie.Manager{Config: l.tieConfig(&l.opts)}
	k.Deputy = &secret
	k.Begin(ctx) // this use never ends, so the ties stay
	return k
}

// addressesOf returns nothing if the lookup fails. The requests report that.
func addressesOf(ctx context.Context, name string) (addrs []string) {
	host, port, err := net.SplitHostPort(name)
	if err != nil || host == "" || (endpoint{Name: name}).Network() == "unix" {
		return []string{name}
	}
	ips, _ := net.DefaultResolver.LookupHost(ctx, host)
	for _, ip := range ips {
		addrs = append(addrs, net.JoinHostPort(ip, port))
	}
	return addrs
}

func (o *Options) dialTie(ctx context.Context, name, addr string, m tie.Mark) (net.Conn, error) {
	at := endpoint{Name: name, Addr: addr}
	nc, err := m.Dial(ctx, at.Network(), addr)
	switch {
	case err != nil || at.Network() == "unix":
		return nc, err
	case o.creds != nil:
		return o.secure(ctx, nc, at)
	case o.TLS != nil:
		return tls.Client(nc, o.tlsFor(at)), nil // the greeting makes the handshake
	}
	return nc, nil
}

// beginTies covers the next request with ties, if the Locker has any. Ties need to choose the request's id.
func (l *Locker) beginTies(ctx context.Context) *tie.Use {
	switch {
	case l.opts.Request != [16]byte{}:
		return nil
	case l.ties == nil:
		return tie.Delegated()
	}
	u := l.ties.Begin(ctx)
	if u != nil {
		u.Warn = l.opts.untiedWarning()
	}
	return u
}

// renewTies says that a hold has a connection again, after it had lost one at the given time.
func (l *Locker) renewTies(lost time.Time) {
	if l.ties == nil {
		tie.RenewDelegated()
		return
	}
	l.ties.Renew(lost)
}

// untiedWarning returns the value for tie.Use.Warn.
func (o *Options) untiedWarning() func(cause string) {
	endsByItself := o.times().Term() > 0 || o.HoldLimit > 0
	if endsByItself {
		return nil
	}
	return o.Hooks.Untied
}

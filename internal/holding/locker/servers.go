package locker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/seek"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
)

// endpoint is where a server listens.
type endpoint = seek.Server

// servers is the list of servers in the order in which they are tried.
type servers struct{ *seek.List }

// String lists the servers for messages: "a:1751 or b:1752".
func (s servers) String() string { return strings.Join(s.Names(), " or ") }

func (s servers) first() endpoint { return endpoint{Name: s.Names()[0]} }

// moved handles the reply "moved", in which a stopping server lists other servers to use. It puts
// the listed servers first, and the stopping server last.
func (s servers) moved(from endpoint, addrs []string) {
	s.Demote(from)
	s.Prefer(slices.DeleteFunc(slices.Clone(addrs), func(a string) bool {
		host, port, err := clientconfig.SplitHostPort(a)
		return err != nil || strings.Contains(host, "/") || net.ParseIP(host).IsUnspecified() || !clientconfig.IsPort(port)
	}))
}

// A connector opens a connection to a server. It is either connect or dial.
type connector func(context.Context, endpoint, *Options) (*conn, error)

// tryServers repeats tryEachOnce as long as r allows.
func (l *Locker) tryServers(ctx context.Context, r *retries, open connector, f func(*conn) error) error {
	giveUp := func(err error) error {
		err = fmt.Errorf("%w at %v: %w", ErrNoServer, l.servers, err)
		if l.opts.Hooks.Down != nil {
			l.opts.Hooks.Down(err)
		}
		return err
	}
	isOver := func() bool { return errors.Is(context.Cause(ctx), errTryOver) }
	var last error // of the last complete round
	for !isOver() {
		began := time.Now()
		err := l.tryEachOnce(ctx, open, f)
		if !errors.Is(err, errAgain) {
			return err
		}
		if isOver() && last != nil {
			return giveUp(fmt.Errorf("%w; before that, %w", err, last))
		}
		if isOver() {
			return giveUp(err)
		}
		r.loseContact(began)
		if isNoLeader(err) && !r.hadNoLeader {
			r.hadNoLeader = true
			r.hurry() // an election is usually over soon
			if l.opts.Try {
				r.urgentUntil = time.Now().Add(electionTime)
			}
		}
		if l.opts.Dial == nil && nobodyListens(err) {
			err = fmt.Errorf("%w; %s", err, l.whyNobodyListens())
		}
		pause, report, ok := r.next()
		wouldRecur := keys.Refused(err) || errors.Is(err, errHTTPPort) && len(l.servers.Names()) == 1
		if !ok || !r.urgent() && wouldRecur {
			return giveUp(err)
		}
		if report {
			l.opts.Hooks.Retry(pause, err)
		}
		last, err = err, ctxtime.Sleep(ctx, pause)
		if err != nil && !isOver() {
			return err
		}
	}
	return giveUp(cmp.Or(last, context.Cause(ctx)))
}

func (l *Locker) whyNobodyListens() string {
	if l.listing.guessed {
		return "neither a client.toml nor IPCLOCKER_HOST names the servers: install the client.toml of lockctl init; if lockerd runs on this host, see lockctl status"
	}
	return "the servers are down or out of reach, or have closed their ports for lack of a majority: see lockctl status"
}

// nobodyListens reports whether a connection has found no open port. A client cannot tell a node that is down
// from one that has closed its ports and removed its socket, because it has no leader.
func nobodyListens(err error) bool {
	op, _ := errors.AsType[*net.OpError](err)
	_, isLookup := errors.AsType[*net.DNSError](err)
	if op == nil || op.Op != "dial" || isLookup {
		return false
	}
	return op.Timeout() || errors.Is(op, syscall.ECONNREFUSED) || errors.Is(op, syscall.EHOSTUNREACH) || errors.Is(op, syscall.ENOENT)
}

// tryEachOnce runs f with one live server after another, until f succeeds or returns an error other
// than errAgain. f must close the connection, or keep it for later use.
func (l *Locker) tryEachOnce(ctx context.Context, open connector, f func(*conn) error) error {
	return l.tryEachFrom(ctx, endpoint{}, open, f)
}

// tryEachFrom is like tryEachOnce, but begins with the server first, unless that is zero.
// If no server answers, and client.toml has come to name others, it tries those too.
func (l *Locker) tryEachFrom(ctx context.Context, first endpoint, open connector, f func(*conn) error) error {
	version, answered := l.listing.version(), false
	err := l.tryListed(ctx, first, open, func(c *conn) error {
		err := f(c)
		answered = err == nil || c.proto != 0 && !errors.Is(err, errAgain)
		return err
	})
	if answered {
		return err
	}
	l.readAgain(ctx) // also after the end of ctx: silent servers may outlast every call
	if errors.Is(err, errAgain) && l.listing.version() != version {
		return l.tryListed(ctx, endpoint{}, open, f)
	}
	return err
}

// tryListed is one round over the present list.
func (l *Locker) tryListed(ctx context.Context, first endpoint, open connector, f func(*conn) error) (err error) {
	if l.servers.Single() { // with no choice, the round trip of a race would be wasted
		var c *conn
		if c, err = open(ctx, l.servers.first(), &l.opts); err == nil {
			err = f(c)
		}
	} else {
		err = l.raceServers(ctx, first, open, f)
	}
	if errors.Is(err, errAgain) && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// raceServers is tryEachOnce for several servers. Only handshakes race: a request goes to one server
// at a time.
func (l *Locker) raceServers(ctx context.Context, first endpoint, open connector, f func(*conn) error) error {
	l.seekHome(l.servers.first())
	race := seek.Race[*conn]{
		List:       l.servers.List,
		First:      first,
		Patience:   l.homePatience(ctx),
		Open:       func(ctx context.Context, at endpoint) (*conn, error) { return l.greet(ctx, open, at) },
		Discard:    (*conn).close,
		Tried:      make(map[endpoint]bool),
		Standalone: func(c *conn) bool { return c.proto == 1 }, // each server of IPC::Locker has its own table
	}
	var failures []*seek.Failure
	for {
		c, at, err := race.Run(ctx)
		if rest, ok := err.(seek.Errors); ok {
			for _, e := range rest {
				failures = append(failures, e.(*seek.Failure))
			}
			return mostTelling(failures)
		}
		if err != nil {
			return err
		}
		if err = f(c); !errors.Is(err, errAgain) || ctx.Err() != nil {
			return err
		}
		l.servers.Demote(at)
		if errors.Is(err, errOvertaken) { // another server works now, even if it has failed before
			race.Tried, failures = map[endpoint]bool{at: true}, nil
		}
		failures = append(failures, &seek.Failure{Server: at, Err: err})
	}
}

// greet returns a connection to a server that has just answered.
func (l *Locker) greet(ctx context.Context, open connector, at endpoint) (*conn, error) {
	c, err := open(ctx, at, &l.opts)
	if err != nil {
		return nil, err
	}
	if err := c.handshakeWith(ctx, l.opts.needsNode()); err != nil {
		c.close()
		return nil, err
	}
	if c.proto == 2 {
		c.overdue.locker = l
	}
	return c, nil
}

// mostTelling chooses the error to report when all servers have failed. An answer says more than a
// failed connection. A refusal of the key counts only if it came from every listed name, because a
// server that is down now may accept the key later.
func mostTelling(failures []*seek.Failure) error {
	refusesKey := make(map[string]bool)
	for _, f := range failures {
		refusesKey[f.Server.Name] = refusesKey[f.Server.Name] || keys.Refused(f.Err)
	}
	rank := func(f *seek.Failure) int {
		op, _ := errors.AsType[*net.OpError](f.Err)
		switch {
		case isNoLeader(f.Err):
			return 7
		case errors.Is(f.Err, ErrRefused):
			return 6
		case keys.Refused(f.Err):
			return 1
		case refusesKey[f.Server.Name]:
			return 0
		case errors.Is(f.Err, syscall.ENOENT):
			return 2
		case errors.Is(f.Err, syscall.ECONNREFUSED): // that host is up, while the name of a dead one may be gone
			return 4
		case op != nil && op.Op == "dial":
			return 3
		}
		return 5
	}
	err := slices.MaxFunc(failures, func(a, b *seek.Failure) int { return rank(a) - rank(b) }).Err
	if errors.Is(err, ErrRefused) {
		return err
	}
	refusal := slices.IndexFunc(failures, func(f *seek.Failure) bool { return keys.Refused(f.Err) })
	if refusal >= 0 && !keys.Refused(err) && !isNoLeader(err) { // the key is the likely cause, but not a final one
		err = fmt.Errorf("%v; another server may accept the key, but: %w", failures[refusal].Err, err)
	}
	return &againError{err}
}

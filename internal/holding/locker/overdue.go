package locker

import (
	"context"
	"crypto/tls"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/conn/clienthost"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/seek"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/transport"
)

// A late answer has two kinds of causes. The server may hang, or be cut off from us or from the
// leader: then another server would answer. Or the whole cluster is slow, or the lock is busy: then
// repeating the request would only add load. A check tells them apart. It sends a read that needs
// the leader to the same server, over a new connection, and then to the others. The client leaves
// its server only if another one answers clearly sooner. A waiter makes no check while its server sends
// news in time.
//
// The first check begins when an answer is 250 ms late, and takes another 0.4 s.

const (
	// checkLead is how much sooner the other server must answer. After an election, all servers
	// answer at almost the same moment, and no client should move.
	checkLead = 150 * time.Millisecond

	// Without news, a waiter checks its server after placePause for each place in the queue, so that a
	// long queue causes little load. maxCheckPause leaves it time to move before it loses its place.
	placePause    = 500 * time.Millisecond
	maxCheckPause = transport.PlaceKept / 2
)

var errOvertaken = errors.New("no answer, while another server works")

// overdue schedules the checks for one connection. The zero value makes none.
type overdue struct {
	locker *Locker // nil if there is no other server
	since  time.Time
	pause  time.Duration
	check  *check

	queued  bool      // the client waits for a busy lock, so the answer is not late yet
	failing time.Time // since when the checks have found no working server; zero after a successful one

	// conn.next waits for both. At most one is set.
	due     time.Time
	checked <-chan struct{}
}

// expect starts checks unless a reply comes within pause.
func (o *overdue) expect(pause time.Duration) {
	if o.locker != nil {
		o.since, o.pause, o.queued = time.Now(), pause, false
		o.schedule(o.since)
	}
}

// schedule sets the time of the next check. Checks get rarer as the silence lasts.
func (o *overdue) schedule(now time.Time) {
	pause := min(max(o.pause, now.Sub(o.since)/4), maxCheckPause)
	o.due, o.checked = now.Add(pause), nil
}

// postpone takes note that the server works, and needs no check before this time.
func (o *overdue) postpone(until time.Time) {
	if o.locker != nil {
		o.due, o.checked, o.failing = until, nil, time.Time{}
	}
}

func (o *overdue) stop() { o.due, o.checked = time.Time{}, nil }

func (o *overdue) startCheck(at endpoint) {
	var patience time.Duration
	if o.queued {
		patience = at.Patience()
	}
	o.check = o.locker.check(at, patience)
	o.due, o.checked = time.Time{}, o.check.done
}

// isChecked reports whether a check has ended, and awaits finishCheck.
func (o *overdue) isChecked() bool {
	select {
	case <-o.checked:
		return true
	default:
		return false
	}
}

// finishCheck returns an error if the client should leave the server.
func (o *overdue) finishCheck(at endpoint) error {
	switch {
	case o.check.failed && o.failing.IsZero():
		o.failing = o.check.began
	case !o.check.failed && o.check.best == at:
		o.failing = time.Time{}
	}
	if o.check.best == at {
		o.schedule(time.Now())
		return nil
	}
	o.stop()
	o.locker.servers.Demote(at)
	o.locker.servers.Promote(o.check.best)
	return again("lock server %v: %w", at, errOvertaken)
}

// check is one comparison of a server with the others.
type check struct {
	done chan struct{}
	best endpoint // the checked server, unless another one has answered sooner

	began  time.Time
	failed bool // no server has answered
}

// ClusterKey is equal for Lockers that reach the same servers in the same way.
type ClusterKey struct {
	names string
	tls   *tls.Config
	creds *keys.Credentials

	simulated *clienthost.Process
}

func (l *Locker) cluster() ClusterKey {
	names := l.servers.Names()
	slices.Sort(names)
	return ClusterKey{strings.Join(names, "\n"), l.opts.TLS, l.opts.creds, l.opts.Simulated}
}

type checkKey struct {
	cluster  ClusterKey
	at       endpoint
	patience time.Duration
}

// checks has the running and the very recent *check for each checkKey. All Lockers of the process
// share them.
var checks sync.Map

// check returns a check of a server, which ends within AnswerTime. For patience, see seek.Race.
func (l *Locker) check(at endpoint, patience time.Duration) *check {
	key, k := checkKey{l.cluster(), at, patience}, &check{done: make(chan struct{}), best: at, began: time.Now()}
	if shared, ok := checks.LoadOrStore(key, k); ok {
		return shared.(*check)
	}
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), AnswerTime)
		defer cancel()
		race := seek.Race[struct{}]{
			List: seek.NewList(l.servers.Names()), First: at, Patience: patience, Discard: func(struct{}) {},
			Open: func(ctx context.Context, s endpoint) (_ struct{}, err error) {
				if err = l.readAt(ctx, s); err == nil && s.Addr != at.Addr {
					err = ctxtime.Sleep(ctx, checkLead)
				}
				return
			},
		}
		_, best, err := race.Run(ctx)
		k.failed = err != nil
		if err == nil && best.Addr != at.Addr {
			k.best = best
		}
		close(k.done)
		time.AfterFunc(checkLead, func() { checks.Delete(key) })
	}()
	return k
}

// readAt returns nil if the server is a lockerd that reaches the leader.
func (l *Locker) readAt(ctx context.Context, at endpoint) error {
	c, err := dial(ctx, at, &l.opts)
	if err != nil {
		return err
	}
	defer c.close()
	q := l.newRequest(transport.VerbStatus)
	g := l.Grant()
	q.Fence, q.ID = g.Fence, g.ID // after a revocation, a node answers only for the client's own hold
	switch err = c.confirm(ctx, &q); {
	case errors.Is(err, ErrLost): // the leader has said so
		return nil
	case err == nil && c.proto != 2:
		return ErrUnsupported
	}
	return err
}

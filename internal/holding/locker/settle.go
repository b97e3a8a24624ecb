package locker

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/conn/seek"
	"github.com/lockerd/lockerd/transport"
)

// allUnsettled counts the releases of this process that go on in the background.
var allUnsettled Tasks

// Settle waits until the cluster has confirmed all withdrawals and releases that this process
// continues in the background. A program should call it before it exits after a failed Lock or
// Unlock. It returns at once if there are none, and returns the cause of ctx if ctx ends first.
func Settle(ctx context.Context) error { return allUnsettled.Wait(ctx) }

// settleCrowd is how many unsettled releases retry at full speed. If a long outage leaves more of
// them, their pauses grow, up to about a minute.
const settleCrowd = 64

// settle repeats an UNLOCK, and any FAIL before it, in the background until the cluster has confirmed or refused it.
// Its request id must be a random one. The UNLOCK then cannot end a later hold, however late it is.
func (l *Locker) settle(requests ...transport.Request) {
	allUnsettled.Add()
	l.unsettled.Add()
	go func() {
		defer allUnsettled.Done()
		defer l.unsettled.Done()
		ctx := context.Background()
		send := func(c *conn) error { return c.confirmByID(ctx, requests...) }
		var backoff seek.Backoff
		for errors.Is(l.tryEachOnce(ctx, connect, send), errAgain) {
			time.Sleep(backoff.Next() * time.Duration(min(1+allUnsettled.count()/settleCrowd, 60)))
		}
	}()
}

// confirmByID is confirmAll for requests that only a server with request ids may get. It closes the connection.
func (c *conn) confirmByID(ctx context.Context, requests ...transport.Request) error {
	defer c.close()
	err := c.requireProto2(ctx, "has no request ids")
	if err != nil {
		return err
	}
	return c.confirmAll(ctx, requests)
}

// confirmAll confirms the requests in their order. A FAIL that the server does not accept is left out.
func (c *conn) confirmAll(ctx context.Context, requests []transport.Request) error {
	for _, q := range requests {
		var err error
		isReport := q.Verb == transport.VerbFail
		if isReport {
			err = c.requireNode(ctx)
		}
		if err == nil {
			err = c.confirm(ctx, &q)
		}
		isUnwanted := isReport && (errors.Is(err, ErrUnsupported) || errors.Is(err, ErrRefused))
		if err != nil && !isUnwanted {
			return err
		}
	}
	return nil
}

// confirm sends a request, and returns the error in its answer.
func (c *conn) confirm(ctx context.Context, q *transport.Request) error {
	st, err := c.exchange(ctx, q, nil)
	if err == nil && st.Fault != nil {
		return fromFault(st.Fault)
	}
	return err
}

// Tasks counts unfinished work. Unlike with a sync.WaitGroup, a context can end the wait.
type Tasks struct {
	mu   sync.Mutex
	n    int
	none chan struct{} // closed when n returns to 0
}

// Add counts a new task.
func (t *Tasks) Add() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.n++; t.n == 1 {
		t.none = make(chan struct{})
	}
}

// Done counts the end of a task.
func (t *Tasks) Done() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.n--; t.n == 0 {
		close(t.none)
	}
}

func (t *Tasks) count() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.n
}

// Wait returns nil when no task is left, or the cause of ctx.
func (t *Tasks) Wait(ctx context.Context) error {
	t.mu.Lock()
	n, none := t.n, t.none
	t.mu.Unlock()
	if n == 0 {
		return nil
	}
	select {
	case <-none:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/test/loadgen"
	"github.com/lockerd/lockerd/systest/farm"
)

const (
	// walkingTimeout is how long a walking client waits for an answer before it tries the next server. A
	// walking client is one that has a list of several servers.
	walkingTimeout = 2 * time.Second
	// retryPause is how long a client sleeps after all its servers have failed.
	retryPause = 10 * time.Millisecond
)

// busy is a client that locks and unlocks in a loop. If a server fails, the client goes to the next
// server.
type busy struct {
	*loadgen.Owner
	servers []loadgen.Port
	pause   time.Duration // sleep after each pair of LOCK and UNLOCK
	began   time.Time     // first attempt of the unfinished pair; zero between pairs

	pairs  atomic.Int64
	worst  atomic.Int64              // duration of the slowest pair with all its attempts, in nanoseconds
	marked atomic.Bool               // set by load.mark
	grant  atomic.Pointer[time.Time] // time of the first grant for a LOCK that was sent after the mark
	last   atomic.Pointer[error]     // the latest error
}

func newBusy(name string, servers []loadgen.Port) *busy {
	return &busy{Owner: loadgen.NewOwner(name, name), servers: servers}
}

// run locks and unlocks until ctx ends. After an error it goes to the next server. A client
// with a single server connects to that one again.
func (b *busy) run(ctx context.Context) {
	for i := 0; ctx.Err() == nil; i++ {
		if i > 0 && i%len(b.servers) == 0 {
			if ctxtime.Sleep(ctx, retryPause) != nil {
				return
			}
		}
		if err := b.lockAt(ctx, b.servers[i%len(b.servers)]); err != nil {
			b.last.Store(&err)
			b.updateWorst() // the pair may never succeed
		}
	}
}

// updateWorst records how long the unfinished pair has taken so far, if it is the slowest.
func (b *busy) updateWorst() {
	if !b.began.IsZero() {
		b.worst.Store(max(b.worst.Load(), int64(time.Since(b.began))))
	}
}

// lockAt locks and unlocks over one connection until a request fails or ctx ends.
func (b *busy) lockAt(ctx context.Context, to loadgen.Port) error {
	d := loadgen.DialerFor(0, 1, to)
	if len(b.servers) > 1 {
		d.Timeout, d.ReplyTimeout = walkingTimeout, walkingTimeout
	}
	c, err := d.Connect(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	for ctx.Err() == nil {
		afterMark := b.marked.Load()
		if b.began.IsZero() {
			b.began = time.Now()
		}
		if err := c.Ask(&b.Take); err != nil {
			return fmt.Errorf("lock at %s: %w", to.Addr, err)
		}
		if afterMark && b.grant.Load() == nil {
			now := time.Now()
			b.grant.Store(&now)
		}
		if err := c.Ask(&b.Release); err != nil {
			return fmt.Errorf("unlock at %s: %w", to.Addr, err)
		}
		b.pairs.Add(1)
		b.updateWorst()
		b.began = time.Time{}
		if b.pause > 0 {
			_ = ctxtime.Sleep(ctx, b.pause)
		}
	}
	return nil
}

// load is a group of running busy clients.
type load struct {
	clients []*busy
	ctx     context.Context
	cancel  context.CancelFunc
	wg      sync.WaitGroup
}

func startLoad(ctx context.Context, clients []*busy) *load {
	l := &load{clients: clients}
	l.ctx, l.cancel = context.WithCancel(ctx)
	for _, b := range clients {
		l.wg.Go(func() { b.run(l.ctx) })
	}
	return l
}

// stop ends the clients. It may be called again.
func (l *load) stop() {
	l.cancel()
	l.wg.Wait()
}

// mark makes each client record the time of its next grant. Only a LOCK that is sent after the mark
// counts.
func (l *load) mark() {
	for _, b := range l.clients {
		b.marked.Store(true)
	}
}

// await waits until done returns true for every client.
func (l *load) await(done func(*busy) bool) error {
	return farm.Await(l.ctx, "the clients", func() error {
		missing, last := 0, errors.New("none")
		for _, b := range l.clients {
			if !done(b) {
				missing++
				if e := b.last.Load(); e != nil {
					last = *e
				}
			}
		}
		if missing > 0 {
			return fmt.Errorf("%d of %d clients still need more grants; the latest error: %w", missing, len(l.clients), last)
		}
		return nil
	})
}

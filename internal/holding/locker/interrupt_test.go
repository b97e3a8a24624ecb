package locker_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client/lockertest"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

var (
	firstSeed = flag.Uint64("seed", 1, "the first seed of TestInterruptedCallHoldsNothing")
	seeds     = flag.Uint64("seeds", 150, "the number of its seeds")
)

// tripwire is a network that calls trip at one step of a client: a dial, a read or a write. While it
// is down, the client gets errors, and the server notices nothing, not even a close.
type tripwire struct {
	server *lockertest.Server
	steps  atomic.Int64 // until trip
	trip   func()
	down   atomic.Bool
	open   sync.Map // the connections to close at the end
}

var errDown = errors.New("the network is down")

func (w *tripwire) step() error {
	if w.steps.Add(-1) == 0 {
		w.trip()
	}
	if w.down.Load() {
		return errDown
	}
	return nil
}

func (w *tripwire) dial(ctx context.Context) (net.Conn, error) {
	if err := w.step(); err != nil {
		return nil, err
	}
	c, err := w.server.Dial(ctx)
	if err != nil {
		return nil, err
	}
	w.open.Store(c, nil)
	return wiredConn{c, w}, nil
}

type wiredConn struct {
	net.Conn
	wire *tripwire
}

func (c wiredConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err := c.wire.step(); err != nil {
		return 0, err
	}
	return n, err
}

func (c wiredConn) Write(b []byte) (int, error) {
	if err := c.wire.step(); err != nil {
		return 0, err
	}
	defer c.wire.step()
	return c.Conn.Write(b)
}

func (c wiredConn) Close() error { return c.SetReadDeadline(time.Unix(1, 0)) }

// Each seed chooses the kind of lock, and when and how Lock or Unlock is interrupted. In half of the
// cases the network fails at that moment, and returns only after the call. The process lives on, so
// only the client can free the lock.
func TestInterruptedCallHoldsNothing(t *testing.T) {
	t.Parallel()
	s := lockertest.Start(t)
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		interruptOnce(t, s, seed)
	}
}

func interruptOnce(t *testing.T, s *lockertest.Server, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 0))
	name := fmt.Sprint("seed", seed)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	w := &tripwire{server: s}
	defer w.open.Range(func(c, _ any) bool { _ = c.(net.Conn).Close(); return true })
	w.steps.Store(1 + r.Int64N(12))
	o := []locker.Options{{}, {Lease: time.Hour}, {Shared: true}, {Once: time.Hour}, {Probe: true}}[r.IntN(5)]
	o.Dial, o.Locks = w.dial, []string{name}

	free := func() {}
	if r.IntN(2) == 0 { // the grant comes after a wait
		other, err := s.Client().Lock(ctx, name)
		wantError(t, name, err, nil)
		free = func() { _ = other.Unlock() }
		o.Hooks.Waiting = func(string) { go free() }
	}
	how, fails := r.IntN(5), r.IntN(2) == 0
	switch how {
	case 0:
		o.WaitLimit = time.Duration(1 + r.Int64N(int64(3*time.Millisecond)))
	case 1:
		o.Hooks.Obtained = func() { panic(os.ErrInvalid) }
	}
	l, err := locker.New(o)
	wantError(t, name, err, nil)
	var tripped sync.Once
	w.trip = func() {
		tripped.Do(func() {
			if w.down.Store(fails); how == 2 && !fails {
				go l.Close()
			} else {
				cancel()
			}
		})
	}
	if err = recovering(func() error { return l.Lock(ctx) }); err == nil {
		err = l.Unlock(ctx)
	}
	tripped.Do(func() {})
	w.down.Store(false)
	free()
	limited, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	wantError(t, name, l.AwaitSettled(limited), nil)
	wantEmpty(t, s, fmt.Sprintf("with -seed %d, after the error %v", seed, err))
}

package locker

import (
	"fmt"
	"sync"
	"testing"

	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/transport"
)

// TestLockersShareConnections has 100 Lockers hold a lock each, while 20 more wait for one of
// these locks. They need few connections if the server can carry streams. Then the server
// closes all connections. No hold may end, and every waiter must get the lock in the end.
func TestLockersShareConnections(t *testing.T) {
	for _, carries := range []bool{true, false} {
		t.Run(fmt.Sprint("streams=", carries), func(t *testing.T) {
			f := fakeserver.Start(t, 2, nil)
			f.Carries.Store(carries)
			var holders []*Locker
			for i := range 100 {
				l := newLocker(t, Options{User: fmt.Sprint("u", i), Locks: []string{fmt.Sprint("l", i)}}, f)
				if err := l.Lock(t.Context()); err != nil {
					t.Fatal(err)
				}
				holders = append(holders, l)
			}
			const most = maxUnshared + 1
			if n := f.Sockets(); carries && n > most || !carries && n < len(holders) {
				t.Errorf("%d holders have %d connections", len(holders), n)
			}
			var waiting sync.WaitGroup
			for i := range 20 {
				l := newLocker(t, Options{User: fmt.Sprint("w", i), Locks: []string{"l0"}}, f)
				waiting.Go(func() {
					if err := l.Lock(t.Context()); err != nil {
						t.Errorf("a waiter: %v", err)
					} else if err := l.Unlock(t.Context()); err != nil {
						t.Errorf("a waiter that had the lock: %v", err)
					}
				})
			}
			testwait.Until(t, "20 clients wait", func() bool { return f.Table.Waiters("l0") == 20 })
			asked := len(f.Requests(transport.VerbLock))
			f.Cut()
			testwait.Until(t, "the waiters have asked again", func() bool { return len(f.Requests(transport.VerbLock)) >= asked+20 })
			for _, l := range holders {
				if !l.Locked() {
					t.Errorf("%s has lost its lock", l.User())
				}
				if err := l.Unlock(t.Context()); err != nil {
					t.Errorf("%s: %v", l.User(), err)
				}
			}
			waiting.Wait()
			if n := f.Sockets(); carries && n > most {
				t.Errorf("at the end, there are %d connections, want at most %d", n, most)
			}
		})
	}
}

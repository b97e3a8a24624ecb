package loadgen

import (
	"context"
	"errors"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// slowLock is a lock for all copies of it. Each call takes 1 ms.
type slowLock chan struct{}

func (l slowLock) Lock(context.Context) error {
	l <- struct{}{}
	time.Sleep(time.Millisecond)
	return nil
}

func (l slowLock) Unlock(context.Context) error {
	time.Sleep(time.Millisecond)
	<-l
	return nil
}

func TestPairsLeaveOutTheWarmUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, err := Pairs(t.Context(), []Locker{make(slowLock, 1), make(slowLock, 1)}, 101*time.Millisecond, time.Second)
		if got := s.Spread(); err != nil || got.Count != 1000 || got.Worst.Float() != 2 {
			t.Errorf("got %+v, %v; want 1000 pairs of 2 ms", got, err)
		}
	})
}

func TestHandoffsCountUntilTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := make(slowLock, 1)
		l <- struct{}{}
		q := Queue{Holder: l, Waiters: slices.Repeat([]Locker{l}, 10)}
		const limit = 7 * time.Millisecond
		h, err := q.Pass(t.Context(), limit)
		if err != nil || !slices.Equal(h.Times, ms(2, 2, 2)) || len(h.Order) != 3 || h.Length != limit {
			t.Errorf("got %+v, %v; want three handoffs of 2 ms in %v", h, err, limit)
		}
		if len(l) != 0 {
			t.Error("the lock is still held")
		}
	})
}

func TestCancellingEndsTheWaitForASilentServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		here, there := net.Pipe()
		defer there.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		client := Line{&Conn{Conn: here, proto: 1}, NewOwner("amy", "a")}
		if _, err := Pairs(ctx, []Locker{client}, 0, time.Hour); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want %v", err, context.DeadlineExceeded)
		}
	})
}

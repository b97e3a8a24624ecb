package keep

import (
	"context"
	"errors"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client/lockertest"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

// The client reports the loss in both cases. The keeper starts a courier only if it learns that the cluster has not answered.
func TestReleaseOfAnEndingHoldTellsAnOutage(t *testing.T) {
	for isOutage, patience := range map[bool]time.Duration{false: time.Minute, true: 50 * time.Millisecond} {
		s := lockertest.Start(t)
		dial := func(ctx context.Context) (net.Conn, error) {
			c, err := s.Dial(ctx)
			if errors.Is(err, locker.ErrClosed) { // the client would not retry after this error
				return nil, syscall.ECONNREFUSED
			}
			return c, err
		}
		l, err := locker.Acquire(t.Context(), locker.Options{Locks: []string{"x"}, Dial: dial, HoldLimit: time.Millisecond, Notice: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		<-l.Lost()
		if isOutage {
			err = s.Close()
		}
		if err != nil {
			t.Fatal(err)
		}
		h := &Hold{lock: l}
		got := h.release(t.Context(), holder.Release{As: holder.Finished, Status: holder.StatusLost, Patience: patience})
		if got.Outcome != holder.AlreadyLost || got.TimedOut != isOutage {
			t.Errorf("outage %v: got %+v, want a lost hold that has timed out only in an outage", isOutage, got)
		}
	}
}

package locker

import (
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/transport"
)

func TestBusyLockerReturnsHome(t *testing.T) {
	agent := fakeserver.Start(t, 2, nil)
	server := fakeserver.Start(t, 2, agent.Table)
	l := newLocker(t, Options{}, agent, server)
	l.home.name = agent.Addr()
	lockOnce := func() {
		err := l.Lock(t.Context())
		if err == nil {
			err = l.Unlock(t.Context())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	agent.SetDown(true)
	lockOnce()
	agent.SetDown(false)
	testwait.Until(t, "a request at the agent", func() bool {
		l.home.due = time.Unix(1, 0)
		lockOnce()
		return len(agent.Requests(transport.VerbLock)) > 0
	})
}

func TestChecksOfTheHomeAreSpreadOut(t *testing.T) {
	seconds := make(map[time.Duration]bool)
	for range 200 {
		var h home
		due := h.checkIsDue(true)
		if due || time.Until(h.due) > maxHomePause {
			t.Fatalf("due at once: %v; next check in %v", due, time.Until(h.due))
		}
		seconds[time.Until(h.due)/time.Second] = true
	}
	if len(seconds) < 10 {
		t.Errorf("200 clients check in only %d different seconds", len(seconds))
	}
}

func TestRenewalOfALimitLeavesASilentHomeInTime(t *testing.T) {
	server := fakeserver.Start(t, 2, nil)
	for _, limit := range []time.Duration{2 * time.Second, 6 * time.Second, 30 * time.Second} {
		l := newLocker(t, Options{HoldLimit: limit, RenewsLimit: true}, server)
		l.home.name = server.Addr()
		if got := l.homePatience(t.Context()); 2*got > limit/8 {
			t.Errorf("with a limit of %v, each of two requests waits for %v", limit, got)
		}
	}
}

package locker

import (
	"os"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/transport"
)

func TestHoldLastsAsLongAsItsProcessByDefault(t *testing.T) {
	for name, c := range map[string]struct {
		o          Options
		autounlock bool
		limit      time.Duration
	}{
		"no options":      {Options{}, true, 0},
		"NoLimit":         {Options{HoldLimit: NoLimit}, true, 0},
		"a limit":         {Options{HoldLimit: time.Hour}, true, time.Hour},
		"KeepOnClose":     {Options{KeepOnClose: true}, false, 0},
		"also Autounlock": {Options{KeepOnClose: true, Autounlock: true}, true, 0},
	} {
		for _, proto := range []int{1, 2} {
			f := fakeserver.Start(t, proto, nil)
			c.o.Hosts = []string{f.Addr()}
			l, err := Acquire(t.Context(), c.o)
			if err != nil {
				t.Fatalf("%s, proto %d: %v", name, proto, err)
			}
			q := f.Requests(transport.VerbLock)[0]
			watched := q.Autounlock && int(q.PID) == os.Getpid()
			if watched != c.autounlock || q.Timeout != c.limit {
				t.Errorf("%s, proto %d: got autounlock %v and the limit %v, want %v and %v", name, proto, watched, q.Timeout, c.autounlock, c.limit)
			}
			if err := l.Close(); err != nil {
				t.Errorf("%s, proto %d: %v", name, proto, err)
			}
		}
	}
}

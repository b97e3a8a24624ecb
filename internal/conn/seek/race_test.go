package seek

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// raceOf returns a race whose servers behave as their addresses say. It counts the open results.
func raceOf(names string, open *atomic.Int32) Race[string] {
	l := NewList(strings.Fields(names))
	l.lookup = func(ctx context.Context, host string) (ips []net.IPAddr, err error) {
		if host == "nodns" {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		for ip := range strings.FieldsSeq(map[string]string{"localhost": "192.0.2.1", "three": "192.0.2.1 192.0.2.2 192.0.2.3", "dual": "2001:db8::1 2001:db8::2 192.0.2.2"}[host]) {
			ips = append(ips, net.IPAddr{IP: net.ParseIP(ip)})
		}
		return ips, nil
	}
	began := time.Now()
	return Race[string]{
		List:       l,
		Discard:    func(string) { open.Add(-1) },
		Standalone: func(addr string) bool { return addr == "/alone" },
		Open: func(ctx context.Context, s Server) (string, error) {
			switch {
			case s.Addr == "/off", s.Addr == "/restarts" && time.Since(began) < 900*time.Millisecond:
				return "", errors.New("refused")
			case s.Addr == "/hung", s.Addr == "192.0.2.1:1", s.Addr[0] == '[':
				ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
				defer cancel()
				<-ctx.Done()
				return "", ctx.Err()
			case s.Addr == "/slow":
				select {
				case <-time.After(time.Second):
				case <-ctx.Done(): // it succeeds just too late
				}
			}
			open.Add(1)
			return s.Addr, nil
		},
	}
}

func TestFirstLiveServerWins(t *testing.T) {
	for _, c := range []struct {
		names, want   string
		first, second time.Duration // how long two races in a row take
	}{
		{"/a /b", "/a", 0, 0},
		{"/off /b", "/b", 0, 0},
		{"/hung /b", "/b", Stagger, 0},
		{"/hung /off /b", "/b", Stagger, 0},
		{"/slow /b", "/b", Stagger, 0},
		{"/slow /hung", "/slow", time.Second, time.Second},
		{"/hung /restarts", "/restarts", time.Second, 0},
		{"three:1", "192.0.2.2:1", Stagger, 0},
		{"dual:1", "192.0.2.2:1", Stagger, 0},
		{"nodns:1 /b", "/b", Stagger, 0},
		{"/slow /alone", "/slow", Stagger + time.Second, Stagger + time.Second},
		{"/hung /alone", "/alone", Stagger + 5*time.Second, 0},
		{"/hung /off", "", 5 * time.Second, 5 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			var open atomic.Int32
			r := raceOf(c.names, &open)
			for _, want := range []time.Duration{c.first, c.second} {
				began := time.Now()
				got, _, err := r.Run(t.Context())
				if err == nil {
					r.Discard(got)
				}
				if took := time.Since(began); got != c.want || took != want || (err == nil) != (got != "") || open.Load() != 0 {
					t.Errorf("%s: got %q, %v after %v, with %d left open; want %q after %v", c.names, got, err, took, open.Load(), c.want, want)
				}
			}
		})
	}
}

func TestRoundEndsWithoutWaitingForAHungServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := raceOf("/a /b /hung", new(atomic.Int32))
		r.Tried = map[Server]bool{}
		began, winners := time.Now(), ""
		for got, _, err := r.Run(t.Context()); err == nil; got, _, err = r.Run(t.Context()) {
			winners += got
		}
		if !strings.HasPrefix(winners, "/a/b") || time.Since(began) != Stagger {
			t.Errorf("got the winners %s after %v", winners, time.Since(began))
		}
	})
}

func TestRaceIsPatientOnlyWithALocalServerAtTheFront(t *testing.T) {
	const patience, up = 4 * time.Second, "192.0.2.2:1"
	for names, want := range map[string]time.Duration{"localhost:1": patience, "/hung": patience, "192.0.2.1:1": Stagger, "192.0.2.1:1 /hung": 2 * Stagger} {
		synctest.Test(t, func(t *testing.T) {
			race, began := raceOf(names+" "+up, new(atomic.Int32)), time.Now()
			race.Patience = patience
			got, _, err := race.Run(t.Context())
			if got != up || time.Since(began) != want {
				t.Errorf("%s: got %q and %v after %v, want the last server after %v", names, got, err, time.Since(began), want)
			}
		})
	}
}

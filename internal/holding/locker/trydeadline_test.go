package locker

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/internal/conn/clienthost"
	"github.com/lockerd/lockerd/internal/test/fakeserver"
	"github.com/lockerd/lockerd/transport"
)

// scriptedServer answers VERSION, and passes each LOCK and UNLOCK to a function.
func scriptedServer(answer func(io.Writer)) (net.Conn, error) {
	ours, theirs := net.Pipe()
	go func() {
		defer theirs.Close()
		for in := bufio.NewScanner(theirs); in.Scan(); {
			switch in.Text() {
			case "VERSION":
				_, _ = theirs.Write(transport.AppendVersion(transport.AppendProto(nil, "n"), "1.0", time.Now()))
			case "LOCK", "UNLOCK":
				_, _ = theirs.Write(transport.AppendProto(nil, "n"))
				answer(theirs)
			}
		}
	}()
	return ours, nil
}

func TestTryHasOneDeadline(t *testing.T) {
	const deadline = TryPatience + electionTime
	noLeader := func(w io.Writer) { _, _ = io.WriteString(w, "owner \nlocked 0\nerror no_leader 1 of 3 servers\n\n\n") }
	for name, c := range map[string]struct {
		dial func(ctx context.Context, age time.Duration) (net.Conn, error)
		want string
	}{
		"no packet returns": {func(ctx context.Context, _ time.Duration) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}, "no answer in time"},
		"the servers hang": {func(context.Context, time.Duration) (net.Conn, error) {
			ours, theirs := net.Pipe()
			go io.Copy(io.Discard, theirs)
			return ours, nil
		}, "no answer in time"},
		"only the request gets no answer": {func(context.Context, time.Duration) (net.Conn, error) {
			return scriptedServer(func(io.Writer) {})
		}, "no answer in time"},
		"the servers return late, without a leader": {func(_ context.Context, age time.Duration) (net.Conn, error) {
			if age < TryPatience-time.Second {
				return nil, io.EOF
			}
			return scriptedServer(noLeader)
		}, "1 of 3 servers"},
		"the servers return late, and give no answer": {func(_ context.Context, age time.Duration) (net.Conn, error) {
			if age < TryPatience-time.Second {
				return nil, io.EOF
			}
			return scriptedServer(func(io.Writer) {})
		}, "no answer in time"},
	} {
		for _, hosts := range [][]string{{"192.0.2.1:1"}, {"192.0.2.1:1", "192.0.2.2:1", "192.0.2.3:1"}} {
			for _, asksFirst := range []bool{false, true} {
				synctest.Test(t, func(t *testing.T) {
					began, downs := time.Now(), 0
					o := Options{Hosts: hosts, Locks: []string{"a"}, User: "ann", Try: true, ConnectPatience: TryPatience}
					o.Hooks.Down = func(error) { downs++ }
					o.Simulated = &clienthost.Process{
						Host: "here", PID: 1000, Clock: func() time.Duration { return time.Hour + time.Since(began) },
						Dial: func(ctx context.Context, _ string) (net.Conn, error) {
							if time.Since(began) > 5*time.Minute { // ends the withdrawal in the background
								return scriptedServer(func(w io.Writer) { _, _ = w.Write(transport.Status{}.Append(nil, 2)) })
							}
							return c.dial(ctx, time.Since(began))
						},
					}
					var err error
					if asksFirst {
						_, err = o.AskSiteFailover(t.Context())
					}
					if err == nil {
						_, err = Acquire(t.Context(), o)
					}
					took := time.Since(began)
					inTime := TryPatience <= took && took <= deadline+cancelAnswer+cancelTime
					if !errors.Is(err, ErrNoServer) || !strings.Contains(err.Error(), c.want) || !inTime || downs != 1 {
						t.Errorf("%s, %d servers, first question %v: got %v after %v, and %d calls of Down", name, len(hosts), asksFirst, err, took, downs)
					}
					time.Sleep(time.Hour)
				})
			}
		}
	}
}

// The node of the client's own host gets so much patience that a try has time for it only once.
func TestTryGetsPastAHungNodeOfItsHost(t *testing.T) {
	for name, dialHome := range map[string]func() (net.Conn, error){
		"it gives no answer": func() (net.Conn, error) {
			ours, theirs := net.Pipe()
			go io.Copy(io.Discard, theirs)
			return ours, nil
		},
		"it tells only its version": func() (net.Conn, error) { return scriptedServer(func(io.Writer) {}) },
	} {
		for _, asksFirst := range []bool{false, true} {
			inBubble(t, func(t *testing.T) {
				server := fakeserver.StartVirtual(t, "server", nil)
				o := Options{Hosts: []string{"/home", "192.0.2.1:1"}, Locks: []string{"a"}, User: "ann", Try: true, ConnectPatience: TryPatience}
				o.Simulated = fakeserver.VirtualHost()
				o.Simulated.Dial = func(_ context.Context, at string) (net.Conn, error) {
					if at == "/home" {
						return dialHome()
					}
					return server.DialVirtual()
				}
				var err error
				if asksFirst {
					_, err = o.AskSiteFailover(t.Context())
				}
				var l *Locker
				if err == nil {
					l, err = Acquire(t.Context(), o)
				}
				if err == nil {
					err = errors.Join(l.Unlock(t.Context()), l.Close())
				}
				if err != nil {
					t.Errorf("%s, first question %v: %v", name, asksFirst, err)
				}
				time.Sleep(time.Hour)
			})
		}
	}
}

func TestQuestionsOfATryUseUpItsTime(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		o := Options{Hosts: []string{"192.0.2.1:1"}, Locks: []string{"a"}, User: "ann", Try: true, ConnectPatience: TryPatience}
		o.Simulated = fakeserver.VirtualHost()
		o.Simulated.Dial = func(ctx context.Context, _ string) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		asker, err := New(o)
		if err != nil {
			t.Fatal(err)
		}
		want := time.Now().Add(TryPatience + electionTime)
		_, deadline, end := o.BeginTry(t.Context(), asker)
		time.Sleep(TryPatience)
		end()
		_, err = Acquire(t.Context(), o)
		if !errors.Is(err, ErrNoServer) || !deadline.Equal(want) || !time.Now().Equal(want) {
			t.Errorf("got %v at %v, and the deadline %v; want both at %v", err, time.Now(), deadline, want)
		}
	})
}

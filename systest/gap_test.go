package systest

import (
	"context"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/systest/farm"
)

// gapTime is so long that the Go client looks for another server, and that the server probes the
// host of a silent client.
const gapTime = 21 * time.Second

// TestWaitersSurviveANetworkGap cuts the network between clients and their only server for a
// while. A client of IPC::Locker treats the end of its connection as the answer to its
// request, so the server must keep the connection. The Go clients look for another server, and
// must return to their places in the queue.
func TestWaitersSurviveANetworkGap(t *testing.T) {
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Hosts: true})
	n := f.Nodes[0]
	holder := connect(t, n.Client())
	must(t, holder.lock("holder", "one", grantTime))

	turns := make(chan string, 2)
	var lockers []*client.Locker
	for _, name := range []string{"first", "second"} {
		waits := make(chan struct{}, 1)
		l, err := client.New(client.Options{
			Hosts: []string{n.Client()}, Locks: []string{"one"}, User: name,
			Hooks: client.Hooks{Waiting: func(string) { waits <- struct{}{} }},
		})
		must(t, err)
		lockers = append(lockers, l)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		t.Cleanup(func() { cancel(); <-done; l.Close() })
		go func() {
			defer close(done)
			if err := l.Lock(ctx); err != nil {
				name += ": " + err.Error()
			}
			turns <- name
		}()
		<-waits
	}
	old := queued(t, n.Client(), "old", "one", "holder")

	must(t, n.Cut())
	time.Sleep(gapTime)
	must(t, n.Heal())

	must(t, holder.unlock("holder", "one", grantTime))
	for i, want := range []string{"first", "second"} {
		select {
		case got := <-turns:
			if got != want {
				t.Fatalf("grant %d went to %q, want %q", i+1, got, want)
			}
		case <-time.After(grantTime):
			t.Fatalf("%s has not got the lock", want)
		}
		must(t, lockers[i].Unlock(t.Context()))
	}
	must(t, old.grant("old", grantTime))
}

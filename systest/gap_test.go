package systest

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

const (
	// gapTime is a little longer than the 30 s that every waiter must survive. The test still passes
	// if a busy machine lengthens the gap by 20 s, because both sides keep a silent connection for
	// transport.ClientSilence.
	gapTime = 31 * time.Second

	// turnTime limits the wait for a grant after a gap. It allows for the client's pause between tries.
	// Once a client has found no server for transport.PlaceKept, that pause is up to twice
	// locker.DefaultConnectDelay.
	turnTime = 2*locker.DefaultConnectDelay + grantTime
)

// TestWaitersSurviveANetworkGap cuts the network between clients and their only server for a
// while. A client of IPC::Locker treats the end of its connection as the answer to its
// request, so the server must keep the connection. The Go clients and lockersh look for another
// server, and must return to their places in the queue.
func TestWaitersSurviveANetworkGap(t *testing.T) {
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Hosts: true})
	n := f.Nodes[0]
	holder := connect(t, n.Client())
	must(t, holder.lock("holder", "one", grantTime))

	first := startGoWaiter(t, "first", n)
	sh := newUser(t, f).start(nil, "exec lockersh --dhost "+n.Client()+" --lock one echo has-run")
	awaitWaiterList(t, n, "lockersh to wait", func(list []api.Waiter) bool { return len(list) == 2 })
	third := startGoWaiter(t, "third", n)
	// The old client queues last, and never releases the lock. A waiter that loses its place would queue
	// behind it, and would never get a grant.
	old := connect(t, n.Client())
	must(t, old.send("user old\nlocks one\nblock 1\ntimeout 0\nLOCK\n\n"))
	_, _, err := old.waiting(1, grantTime)
	must(t, err)

	must(t, n.Cut())
	time.Sleep(gapTime)
	must(t, n.Heal())

	old.silent(t, "the old client")
	must(t, holder.unlock("holder", "one", grantTime))
	first.awaitGrant(t)
	if out := sh.output(); strings.Contains(out, "has-run") {
		t.Fatalf("lockersh has run its command before its turn:\n%s", out)
	}
	must(t, first.Unlock(t.Context()))
	testwait.Within(t, turnTime, "lockersh to run its command", func() error { return matches(sh.output(), "has-run") })
	sh.want(0, "has-run\n")
	third.awaitGrant(t)
	must(t, third.Unlock(t.Context()))
	must(t, old.grant("old", grantTime))
}

// TestFirstWaiterLeavesADeadNodeAndStaysFirst runs with the default time limits. The client needs
// about 14 s to notice the cut and to try a second dead node. Its place is kept for 30 s.
func TestFirstWaiterLeavesADeadNodeAndStaysFirst(t *testing.T) {
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Servers: 2, Agents: 2, Hosts: true})
	server, dead, alsoDead := leader(t, f), f.Nodes[2], f.Nodes[3]
	holder := connect(t, server.Client())
	must(t, holder.lock("holder", "one", grantTime))
	first := startGoWaiter(t, "first", dead, alsoDead, server)
	second := queued(t, server.Client(), "second", "one", "holder")
	// This client stays at the dead node. Its entry shows when the server has noticed the cut.
	queued(t, dead.Client(), "stays", "one", "holder")

	must(t, alsoDead.Cut())
	must(t, dead.Cut())
	list := awaitWaiterList(t, server, "the first waiter to move", func(list []api.Waiter) bool {
		connected := func(owner string) bool {
			return slices.ContainsFunc(list, func(w api.Waiter) bool { return w.Owner == owner && !w.Away })
		}
		return connected("first") && !connected("stays")
	})
	if !slices.ContainsFunc(list, func(w api.Waiter) bool { return w.Owner == "first" && w.Place == 1 }) {
		t.Fatalf("the first waiter has lost its place: %+v", list)
	}

	must(t, holder.unlock("holder", "one", grantTime))
	first.awaitGrant(t)
	second.silent(t, "second")
	must(t, first.Unlock(t.Context()))
	must(t, second.grant("second", grantTime))
}

// goWaiter is a Go client that waits for the lock "one".
type goWaiter struct {
	*locker.Locker
	user string
	done chan struct{} // closed when Lock has returned
	err  error         // the result of Lock
}

// startGoWaiter returns when the request is queued. The client tries the nodes in their order.
func startGoWaiter(t *testing.T, user string, nodes ...*farm.Node) *goWaiter {
	t.Helper()
	waits := make(chan struct{})
	o := locker.Options{Locks: []string{"one"}, User: user, Hooks: locker.Hooks{Waiting: func(string) { close(waits) }}}
	for _, n := range nodes {
		o.Hosts = append(o.Hosts, n.Client())
	}
	w := &goWaiter{Locker: must1(locker.New(o))(t), user: user, done: make(chan struct{})}
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(func() { cancel(); <-w.done; w.Close() })
	go func() {
		defer close(w.done)
		w.err = w.Lock(ctx)
	}()
	select {
	case <-waits:
	case <-w.done:
		t.Fatalf("Lock of %s returned %v, want it to wait", user, w.err)
	case <-time.After(grantTime):
		t.Fatalf("%s is not queued after %v", user, grantTime)
	}
	return w
}

func (w *goWaiter) awaitGrant(t *testing.T) {
	t.Helper()
	select {
	case <-w.done:
		must(t, w.err)
	case <-time.After(turnTime):
		t.Fatalf("%s has not got the lock after %v", w.user, turnTime)
	}
}

// awaitWaiterList lists the waiters at a node until ok accepts the list, and returns that list.
func awaitWaiterList(t *testing.T, at *farm.Node, what string, ok func([]api.Waiter) bool) (list []api.Waiter) {
	t.Helper()
	testwait.Within(t, turnTime, what, func() error {
		text, err := ask(at.Client(), "proto 2\nHOLDS", grantTime)
		if err != nil {
			return err
		}
		list = nil
		for line := range strings.Lines(text) {
			if entry, is := strings.CutPrefix(line, "waiter "); is {
				var w api.Waiter
				must(t, json.Unmarshal([]byte(entry), &w))
				list = append(list, w)
			}
		}
		if !ok(list) {
			time.Sleep(100 * time.Millisecond) // the wait is long, and each try opens a connection
			return fmt.Errorf("the waiters are %+v", list)
		}
		return nil
	})
	return list
}

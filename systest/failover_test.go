package systest

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// TestWaiterSurvivesTheLeadersDeath: an old client waits at a follower, and the leader dies.
// The client only notices a delay.
func TestWaiterSurvivesTheLeadersDeath(t *testing.T) {
	f := start(t, farm.Options{Servers: 3})
	lead := leader(t, f)
	followers := f.Followers(lead)
	holder := connect(t, followers[1].Client())
	must(t, holder.lock("holder", "one", grantTime))

	waiter := connect(t, followers[0].Client())
	must(t, waiter.send("user waiter\nlocks one\nblock 1\ntimeout 600\nLOCK\n\nEOF\n\n"))
	got, err := waiter.lines(1, grantTime)
	if err != nil || got[0] != "print_waiting holder" {
		t.Fatalf("got %q, %v; want print_waiting holder", got, err)
	}
	lead.Kill()
	must(t, holder.unlock("holder", "one", grantTime))

	got, err = waiter.lines(6, grantTime)
	want := "print_obtained|owner waiter|locked 1|lockname one||"
	if err != nil || strings.Join(got, "|") != want {
		t.Fatalf("got %q, %v; want %q", got, err, want)
	}
	if rest, err := waiter.r.ReadString('\n'); rest != "" || err == nil {
		t.Errorf("after EOF: %q, %v; want the end of the connection", rest, err)
	}
	// The other node knows of the grant, too. The hold stays after the connection ended.
	text, err := ask(followers[1].Client(), "user other\nlocks one\nSTATUS", grantTime)
	if err != nil || !strings.HasPrefix(text, "owner waiter\nlocked 0\n") {
		t.Errorf("STATUS at the other follower: got %q, %v; want owner waiter", text, err)
	}
}

// TestQueueKeepsItsOrderWhenTheLeaderDies: the leader dies while a thousand old clients get the
// lock one after the other. Every client gets it, in the order of their requests.
func TestQueueKeepsItsOrderWhenTheLeaderDies(t *testing.T) {
	waiters := 1000
	if testing.Short() {
		waiters = 100 // so that a slow machine queues them all within the first one's minute
	}
	f := start(t, farm.Options{Servers: 3})
	lead := leader(t, f)
	followers := f.Followers(lead)
	holder := connect(t, followers[0].Client())
	must(t, holder.lock("holder", "one", grantTime))

	var wg sync.WaitGroup
	defer wg.Wait()
	h := &holders{}
	failed := make(chan error, waiters)
	for i := range waiters {
		user := fmt.Sprint("w", i)
		w := connect(t, followers[i%2].Client())
		must(t, w.send("user %s\nlocks one\nblock 1\ntimeout 600\nLOCK\n\n", user))
		// Let the next client ask only when this one is queued.
		if _, _, err := w.waiting(1, grantTime); err != nil {
			t.Fatal(err)
		}
		wg.Go(func() {
			defer w.Close()
			if err := w.grant(user, time.Minute); err != nil {
				failed <- fmt.Errorf("%s: %w", user, err)
				return
			}
			h.enter(user, 0)
			h.leave()
			if err := w.unlock(user, "one", grantTime); err != nil {
				failed <- fmt.Errorf("%s: %w", user, err)
			}
		})
	}
	// A new leader passes over the waiters of a node that it has not heard from. A node that has just joined
	// tells the followers with its next ping, within a second, and no status shows that.
	time.Sleep(3 * time.Second)
	must(t, holder.unlock("holder", "one", grantTime))
	served := func(n int) func() error {
		return func() error {
			select {
			case err := <-failed:
				t.Fatal(err)
			default:
			}
			if got := h.count(); got < n {
				return fmt.Errorf("%d of %d clients have had the lock", got, n)
			}
			return nil
		}
	}
	testwait.Within(t, 2*time.Minute, "the queue to move", served(waiters/4))
	lead.Kill()
	testwait.Within(t, 2*time.Minute, "the queue to end", served(waiters))
	for i, user := range h.order {
		if want := fmt.Sprint("w", i); user != want {
			t.Fatalf("grant %d went to %s, want %s", i, user, want)
		}
	}
	h.check(t)
}

// TestStoppingTheLeaderHardlyDelaysClients: clients of other nodes wait for a second at most
// when the leader stops on SIGTERM.
func TestStoppingTheLeaderHardlyDelaysClients(t *testing.T) {
	f := start(t, farm.Options{Servers: 3})
	// If the followers had to wait for Raft's heartbeat timeout, clients would wait for more than
	// a second. A busy machine may also delay clients for that long, so try three times.
	var worst time.Duration
	for range 3 {
		if worst = stopLeader(t, f); worst <= time.Second {
			return
		}
	}
	t.Errorf("clients waited for %v when the leader stopped, and for more than a second in each try before; want at most a second", worst)
}

// stopLeader stops the leader and starts it again. It returns the longest time for which a
// client of another node had to wait.
func stopLeader(t *testing.T, f *farm.Farm) (worst time.Duration) {
	t.Helper()
	lead := leader(t, f)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	var workers []*worker
	for i, n := range f.Followers(lead) {
		workers = append(workers, startWorker(ctx, &wg, fmt.Sprint("worker", i), n.Client()))
	}
	for _, k := range workers {
		k.awaitPairs(t, 10, grantTime)
	}
	began := time.Now()
	code, err := lead.Terminate(t.Context())
	if err != nil || code != 0 {
		t.Errorf("the leader ended with status %d, %v after SIGTERM: %v; want status 0", code, time.Since(began), err)
	}
	if next := leader(t, f); next == lead {
		t.Error("the stopped leader still leads, want another one")
	}
	for _, k := range workers {
		k.awaitPairs(t, 10, grantTime)
		_, slowest, err := k.soFar()
		must(t, err)
		worst = max(worst, slowest)
	}
	must(t, lead.Start())
	ready(t, f)
	return worst
}

func TestSingleServerKeepsItsHoldsOverARestart(t *testing.T) {
	f := start(t, farm.Options{})
	n := f.Nodes[0]
	must(t, n.Ready(t.Context())) // 200 at /readyz
	w := connect(t, n.Client())
	must(t, w.lock("amy", "one", grantTime))
	if code, err := n.Terminate(t.Context()); err != nil || code != 0 {
		t.Fatalf("the server ended with %d, %v after SIGTERM; want 0", code, err)
	}
	if err := n.Ready(t.Context()); err == nil {
		t.Error("the stopped server says that it is ready")
	}
	must(t, n.Start())
	ready(t, f)
	text, err := ask(n.Client(), "user bob\nlocks one\nSTATUS", grantTime)
	if err != nil || !strings.HasPrefix(text, "owner amy\n") {
		t.Errorf("STATUS after the restart: got %q, %v; want owner amy", text, err)
	}
}

// TestStoppedServerRejoinsSafely stops a server with SIGSTOP, and continues it later. It must
// not act as the leader any more, and it must learn of the grants that it missed.
func TestStoppedServerRejoinsSafely(t *testing.T) {
	for _, who := range []string{"follower", "leader"} {
		t.Run(who, func(t *testing.T) {
			f := start(t, farm.Options{Servers: 3})
			victim := leader(t, f)
			if who == "follower" {
				victim = f.Followers(victim)[0]
			}
			ctx, cancel := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			defer wg.Wait()
			defer cancel()
			h := &holders{}
			var crowd []*contender
			for i := range 6 {
				crowd = append(crowd, startContender(ctx, &wg, h, fmt.Sprint("c", i), f.Nodes[i%3].Client()))
			}
			awaitGrants(t, crowd, 3)
			must(t, victim.Signal(syscall.SIGSTOP))
			stopped := time.NewTimer(5 * time.Second)
			defer stopped.Stop()
			<-stopped.C
			must(t, victim.Signal(syscall.SIGCONT))
			awaitGrants(t, crowd, 5)
			ready(t, f)
			h.check(t)
		})
	}
}

// contender takes and releases the one lock that all contenders want. It always uses the same
// node.
type contender struct {
	user, addr string
	mu         sync.Mutex
	grants     int
	err        error
}

func startContender(ctx context.Context, wg *sync.WaitGroup, h *holders, user, addr string) *contender {
	c := &contender{user: user, addr: addr}
	wg.Go(func() {
		err := c.run(ctx, h)
		c.mu.Lock()
		defer c.mu.Unlock()
		if ctx.Err() == nil {
			c.err = err
		}
	})
	return c
}

func (c *contender) run(ctx context.Context, h *holders) error {
	w, err := dial(c.addr)
	if err != nil {
		return err
	}
	defer w.Close()
	defer context.AfterFunc(ctx, func() { _ = w.Close() })()
	if err := w.send("proto 2\n"); err != nil {
		return err
	}
	if _, err := w.lines(1, grantTime); err != nil {
		return err
	}
	for {
		if err := w.send("user %s\nlocks one\nblock 1\nLOCK\n\n", c.user); err != nil {
			return err
		}
		b, err := w.status(time.Minute)
		if err != nil || !b.locked || b.fence == 0 {
			return fmt.Errorf("LOCK: got %q, %w", b.lines, err)
		}
		h.enter(c.user, b.fence)
		// Hold the lock until the cluster has confirmed the hold once more.
		if err := w.send("STATUS\n\n"); err != nil {
			return err
		}
		if st, err := w.status(time.Minute); err != nil || !st.locked || st.fence != b.fence {
			return fmt.Errorf("STATUS of the hold with fence %d: got %q, %w", b.fence, st.lines, err)
		}
		h.leave()
		if err := w.send("locks one\nfence %d\nUNLOCK\n\nfence 0\n", b.fence); err != nil {
			return err
		}
		if b, err := w.status(time.Minute); err != nil || b.fault != "" {
			return fmt.Errorf("UNLOCK: got %q, %w", b.lines, err)
		}
		c.mu.Lock()
		c.grants++
		c.mu.Unlock()
	}
}

// awaitGrants waits until each contender has had the lock n more times.
func awaitGrants(t *testing.T, crowd []*contender, n int) {
	t.Helper()
	from := make([]int, len(crowd))
	look := func(c *contender) int {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.err != nil {
			t.Fatalf("%s at %s: %v", c.user, c.addr, c.err)
		}
		return c.grants
	}
	for i, c := range crowd {
		from[i] = look(c)
	}
	testwait.Within(t, time.Minute, "each client to get the lock", func() error {
		for i, c := range crowd {
			if got := look(c) - from[i]; got < n {
				return fmt.Errorf("%s at %s has had the lock %d of %d times", c.user, c.addr, got, n)
			}
		}
		return nil
	})
}

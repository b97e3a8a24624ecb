package systest

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
	"github.com/lockerd/lockerd/transport"
)

// comeBack is how long a waiter's place is kept while the waiter looks for another node.
const comeBack = transport.PlaceKept

// TestPowerFailureLosesNoAcknowledgedLock kills all nodes at the same time, under load, as in a
// power failure, and restarts them.
func TestPowerFailureLosesNoAcknowledgedLock(t *testing.T) {
	const queue, takers = 12, 6
	f := start(t, farm.Options{Servers: 3})

	// Take a lock, and queue waiters at all nodes.
	holder := hello(t, f.Nodes[0].Client())
	must(t, holder.send("user holder\nlocks one\nblock 1\nLOCK\n\n"))
	first, err := holder.status(grantTime)
	if err != nil || !first.locked || first.fence == 0 {
		t.Fatalf("got %q, %v; want a grant with a fence", first.lines, err)
	}
	for i := range queue {
		w := hello(t, f.Nodes[i%3].Client())
		must(t, w.send("%s", lockRequest(i)))
		if owner, place, err := w.waiting(2, grantTime); err != nil || owner != "holder" || place != i+1 {
			t.Fatalf("waiter %d is behind %s at place %d, %v; want behind holder at the next place", i, owner, place, err)
		}
	}

	// Other clients take more and more locks until the nodes die. They record each grant that
	// they are told of.
	var mu sync.Mutex
	var wg sync.WaitGroup
	acknowledged := map[string]uint64{} // fence by lock; the owner is the lock's name
	for i := range takers {
		w := hello(t, f.Nodes[i%3].Client())
		wg.Go(func() {
			for n := 0; ; n++ {
				name := fmt.Sprintf("t%d-%d", i, n)
				if w.send("user %s\nlocks %s\nblock 0\nLOCK\n\n", name, name) != nil {
					return
				}
				b, err := w.status(grantTime)
				if err != nil || !b.locked {
					return
				}
				mu.Lock()
				acknowledged[name] = b.fence
				mu.Unlock()
			}
		})
	}
	testwait.Within(t, time.Minute, "locks to be taken", func() error {
		mu.Lock()
		defer mu.Unlock()
		if len(acknowledged) < 200 {
			return fmt.Errorf("%d locks taken, want 200", len(acknowledged))
		}
		return nil
	})
	var kills sync.WaitGroup
	for _, n := range f.Nodes {
		kills.Go(n.Kill)
	}
	kills.Wait()
	wg.Wait()
	for _, n := range f.Nodes {
		must(t, n.Start())
	}
	ready(t, f)
	back := time.Now()

	// The waiters come back in reverse order, each through a different node than before.
	waiters := make([]*wire, queue)
	for i := queue - 1; i >= 0; i-- {
		w := hello(t, f.Nodes[(i+1)%3].Client())
		must(t, w.send("%s", lockRequest(i)))
		// The answer to a returning waiter does not include its place, so parse it as in proto 1.
		if owner, _, err := w.waiting(1, grantTime); err != nil || owner != "holder" {
			t.Errorf("waiter %d is back, behind %q, %v; want behind holder", i, owner, err)
		}
		waiters[i] = w
	}
	places := queueOf(t, f.Nodes[2].Client())
	if len(places) != queue {
		t.Errorf("%d waiters: %q; want %d", len(places), places, queue)
	}
	for i, owner := range places {
		if want := fmt.Sprint("w", i); owner != want {
			t.Errorf("place %d has %s, want %s", i+1, owner, want)
		}
	}
	if took := time.Since(back); took > comeBack {
		t.Fatalf("the waiters needed %v to come back, which is too long: their places are kept for less time", took)
	}

	newest := first.fence
	status := hello(t, f.Nodes[1].Client())
	held := func(owner, lock string, fence uint64) {
		t.Helper()
		must(t, status.send("user %s\nlocks %s\nSTATUS\n\n", owner, lock))
		b, err := status.status(grantTime)
		must(t, err)
		if !b.locked || b.fence != fence {
			t.Errorf("the hold of %s with fence %d is lost: STATUS says %q", owner, fence, b.lines)
		}
	}
	held("holder", "one", first.fence)
	for name, fence := range acknowledged {
		held(name, name, fence)
		newest = max(newest, fence)
	}

	// The waiters get the lock in their order. Their fences are larger than all before.
	user, fence := "holder", first.fence
	for i, w := range waiters {
		must(t, status.send("user %s\nlocks one\nfence %d\nUNLOCK\n\nfence 0\n", user, fence))
		if b, err := status.status(grantTime); err != nil || b.fault != "" {
			t.Fatalf("UNLOCK by %s: got %q, %v", user, b.lines, err)
		}
		b, err := w.status(grantTime)
		if err != nil || !b.locked || b.owner != fmt.Sprint("w", i) {
			t.Fatalf("waiter %d got %q, %v; want the lock", i, b.lines, err)
		}
		if b.fence <= newest {
			t.Errorf("waiter %d got fence %d, want more than %d", i, b.fence, newest)
		}
		user, fence, newest = b.owner, b.fence, b.fence
	}
}

// lockRequest returns the LOCK request of waiter i, with a request id.
func lockRequest(i int) string {
	id := [16]byte{15: byte(i + 1)}
	return fmt.Sprintf("user w%d\nlocks one\nrequest %s\nblock 1\nLOCK\n\n", i, hex.EncodeToString(id[:]))
}

// hello connects a client of proto 2.
func hello(t testing.TB, addr string) *wire {
	t.Helper()
	w := connect(t, addr)
	must(t, w.send("proto 2\n"))
	if _, err := w.lines(1, grantTime); err != nil {
		t.Fatal(err)
	}
	return w
}

// queueOf lists the waiters' owners by their places.
func queueOf(t *testing.T, addr string) []string {
	t.Helper()
	w := hello(t, addr)
	must(t, w.send("HOLDS\n\n"))
	var owners []string
	for {
		line, err := w.lines(1, grantTime)
		must(t, err)
		if line[0] == "" {
			return owners
		}
		text, ok := strings.CutPrefix(line[0], "waiter ")
		if !ok {
			continue
		}
		var waiter struct {
			Owner string `json:"owner"`
			Place int    `json:"place"`
		}
		must(t, json.Unmarshal([]byte(text), &waiter))
		for len(owners) < waiter.Place {
			owners = append(owners, "")
		}
		owners[waiter.Place-1] = waiter.Owner
	}
}

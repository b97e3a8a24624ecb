package cluster

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
)

func TestSimulatedAgesIncludeIdleTimeAndOutages(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newChaos(t, 1, 3, 0)
		defer c.close()
		old := c.leader().Name()
		for c.leader().server.format() < schema.FormatQueues {
			time.Sleep(time.Second)
		}
		take := func(owner string) { // for no node, so that the waiter outlives all of them
			_, err := c.leader().router.leading.Load().Do(t.Context(), schema.Acquire{Owner: owner, Locks: []string{"x"}, Block: true})
			must(t, err)
		}
		take("holder")
		take("early")
		began := time.Now()
		time.Sleep(10 * time.Second)
		c.kill(old)
		c.boot(old)
		c.leader()
		for _, id := range c.ids() {
			c.kill(id)
		}
		time.Sleep(time.Minute)
		for _, id := range c.ids() {
			c.boot(id)
		}
		take("late")
		why, err := c.leader().Why(t.Context(), "x", "")
		must(t, err)
		near := func(ms int64, want time.Duration) bool { // the servers' clocks are up to a second apart
			return (time.Duration(ms)*time.Millisecond - want).Abs() < 3*time.Second
		}
		if want := time.Since(began); !near(why.Holders[0].GrantedAgo, want) || !near(why.Waiters[0].Waited, want) || !near(why.Waiters[1].Waited, 0) {
			t.Errorf("got %+v, want ages of %v, and 0 for the late waiter", why, want)
		}
	})
}

func TestSimulatedCycleThatAPriorityClosesIsReported(t *testing.T) {
	const cycle = `"job" holds "y" and waits for "x"; "urgent" is earlier in the queue and waits for "y"`
	for _, mode := range []string{"warn", "fail"} {
		bubble(t, func(t *testing.T) {
			s := newSim(t, 0)
			defer s.close()
			s.serveClients()
			s.grow(3)
			n, ctx := s.leader(), context.Background()
			for n.server.format() < schema.FormatQueues {
				time.Sleep(time.Second)
			}
			submit := func(c schema.Command) {
				_, err := n.Submit(ctx, c)
				must(t, err)
			}
			shown := func() (inStatus, inWhy bool) {
				why, err := n.Why(ctx, "y", "")
				must(t, err)
				status, err := n.Report(ctx, false)
				must(t, err)
				return slices.ContainsFunc(status.Problems, func(p api.Problem) bool { return p.Check == "deadlock" }),
					why.Deadlock != nil && why.Deadlock.Text == cycle && why.Waiters[0].Deadlocked
			}
			take := func(a schema.Acquire) schema.Fence {
				_, res, err := n.Acquire(ctx, a, func(schema.Event) {})
				must(t, err)
				return res.Fence
			}
			id := schema.RequestID{1}
			take(schema.Acquire{Owner: "other", Locks: []string{"x"}})
			outer := take(schema.Acquire{Owner: "job", ID: id, Locks: []string{"y"}})
			follower := "n1"
			if n.Name() == follower {
				follower = "n2"
			}
			inner := s.dial(ctx, follower, "inner")
			inner.send("inside %d:%x\ndeadlock %s\n", outer, id[:], mode)
			inner.queue("other", 1)
			take(schema.Acquire{Owner: "urgent", Locks: []string{"x", "y"}, Choice: schema.All, Block: true, Extras: schema.Extras{Priority: 5}})
			if mode == "fail" {
				inner.want("owner ", "locked 0", "error deadlock "+cycle, "", "")
			} else {
				inner.want("deadlock " + cycle)
				if inStatus, inWhy := shown(); !inStatus || !inWhy {
					t.Errorf("the deadlock is in the status: %v, in why: %v", inStatus, inWhy)
				}
				time.Sleep(3 * deadlocksEvery) // no second warning may come
				submit(schema.Release{Owner: "urgent", Locks: []string{"x"}})
				submit(schema.Release{Owner: "other", Locks: []string{"x"}})
				inner.granted(true)
			}
			if inStatus, inWhy := shown(); inStatus || inWhy {
				t.Errorf("%s: the deadlock is shown after its end", mode)
			}
			inner.end()
		})
	}
}

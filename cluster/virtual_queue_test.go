package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// This file has the tests of requests that wait.

func TestSimulatedAgesIncludeIdleTimeAndOutages(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newChaos(t, 1, 3, 0)
		defer c.close()
		old := c.leader().Name()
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

func TestTryOutlastsItsDeadlineWhileASilentHolderMayReturn(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 0)
		defer s.close()
		s.serveClients()
		s.grow(1)
		n := s.leader()
		time.Sleep(5 * time.Second)
		s.mustAcquire(n, schema.Acquire{Owner: "silent", Locks: []string{"db"}, Extras: schema.Extras{Failover: 20_000, Notice: 20_000}}, schema.Granted, func(schema.Event) {})
		time.Sleep(time.Minute)
		j := s.newOverloadJob("n1", "db", locker.Options{Try: true, ConnectPatience: time.Second})
		began := time.Now()
		err := j.Lock(t.Context())
		if took := time.Since(began); err != nil || took < 5*time.Second {
			t.Errorf("got %v after %v, want the lock after the holder's 6 s", err, took)
		}
		err = errors.Join(j.Unlock(t.Context()), j.Close())
		if err != nil {
			t.Error(err)
		}
	})
}

// TestSimulatedScheduleRunsOncePerFiring has five hosts with the same crontab, and with clocks up
// to a second apart. Each time the crontab fires, all hosts try to start the job, and exactly one
// must run it. At every tenth firing, the leader is killed. LOCKERD_SIM_FIRINGS=1000 runs that many
// firings, and makes the idle times of the last case three hours long.
func TestSimulatedScheduleRunsOncePerFiring(t *testing.T) {
	testenv.Slow(t)
	firings, idle := 20, time.Minute
	if n, err := strconv.Atoi(os.Getenv("LOCKERD_SIM_FIRINGS")); err == nil {
		firings, idle = n, 3*time.Hour
	}
	const window = 4 * time.Second
	for _, tt := range sample([]struct {
		name              string
		period, job, idle time.Duration
	}{
		{"short job", 10 * time.Second, 10 * time.Millisecond, 0},
		{"job longer than the window", 10 * time.Second, 8500 * time.Millisecond, 0},
		{"after a pause without traffic", 10 * time.Second, 10 * time.Millisecond, idle},
	}) {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := newChaos(t, 1, 3, 2)
				defer c.close()
				runs := make([]atomic.Int32, firings)
				var hosts sync.WaitGroup
				killLeader := func() {
					id := c.leader().Name()
					c.kill(id)
					c.boot(id)
				}
				c.leader()
				for i := range firings {
					if tt.idle > 0 && i%(firings/4) == 1 {
						time.Sleep(tt.idle)
						killLeader() // the next leader knows nothing of the idle time
					}
					next := time.After(tt.period)
					for k, host := range c.ids() {
						hosts.Go(func() {
							time.Sleep(time.Second - clockError(host))
							c.runOnce(host, rand.New(rand.NewPCG(uint64(i), uint64(k))), window, func() {
								runs[i].Add(1)
								time.Sleep(tt.job)
							})
						})
					}
					if i%10 == 9 {
						time.Sleep(time.Duration(c.rng.IntN(1100)) * time.Millisecond)
						killLeader()
					}
					<-next
				}
				hosts.Wait()
				total := 0
				for i := range runs {
					if total += int(runs[i].Load()); runs[i].Load() != 1 {
						t.Errorf("firing %d: got %d runs, want 1", i, runs[i].Load())
					}
				}
				t.Logf("%d firings, %d runs", firings, total)
			})
		})
	}
}

// runOnce does what lockersh --once does. If its node dies, it asks another one.
func (c *chaos) runOnce(host string, rng *rand.Rand, window time.Duration, job func()) {
	a := schema.Acquire{Owner: fmt.Sprint(host, "_", rng.Uint32()), ID: schema.RequestID{1}, Locks: []string{"nightly"}, Block: true}
	a.User, a.Once = "cron", schema.Millis(window.Milliseconds())
	var fence schema.Fence
	for began := time.Now(); fence == 0; time.Sleep(20 * time.Millisecond) {
		a.Turn, a.Age = a.Turn+1, schema.Millis(time.Since(began).Milliseconds())
		n, events := c.pick(rng), make(chan schema.Event, 4)
		claim, res, err := n.Acquire(context.Background(), a, func(e schema.Event) { events <- e })
		if err == nil && res.Code == schema.Queued {
			select {
			case e := <-events:
				if res.Fence = e.Fence; e.Cause == schema.CauseSkipped {
					res.Code = schema.Skipped
				}
			case <-n.dead:
			}
		}
		if err == nil && res.Code == schema.Skipped {
			return
		}
		claim.Forget()
		fence = res.Fence
	}
	job()
	for {
		if _, err := c.pick(rng).Submit(context.Background(), schema.Release{Owner: a.Owner, Fence: fence, Exit: schema.Exited(0)}); err == nil {
			return
		}
		time.Sleep(20 * time.Millisecond)
	}
}

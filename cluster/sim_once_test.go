package cluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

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
	a.Once = schema.Millis(window.Milliseconds())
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

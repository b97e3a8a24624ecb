package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// The workload "once" gives each lock a schedule of firings. A firing is a round in which every
// client asks to run the lock's job, as cron does on every host.
const (
	firingPeriod = 5 * time.Second
	firingSpread = time.Second // between the first and the last request of a firing, at most
	onceWindow   = firingPeriod / 2

	shortJob = 20 * time.Millisecond
	// failShare is the share of short jobs that end with status 1.
	failShare = 0.5
)

// jobTimes are the durations of a lock's job in successive firings. A short job ends before most
// clients have asked. The longest job lasts into the next firing, and delays the next run. The
// delayed run still begins more than onceWindow before the following firing, so it does not make
// the cluster skip that firing.
var jobTimes = []time.Duration{shortJob, firingPeriod + firingSpread*4/5, shortJob, onceWindow + firingSpread/2}

// request is one client's request in a firing.
type request struct {
	client int
	lock   string
	firing int // counted from 1, for each lock
	retry  bool
	delay  time.Duration // from the start of the firing
	job    time.Duration
	status uint8
}

// fire starts firings until ctx ends, and waits for their requests and jobs. The firings of the
// locks are staggered, so a fault at any time hits one of them. Locks with an odd number use the
// option Retry: if a job fails, another client may run it again.
func fire(ctx context.Context, e *Env) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	rng := rand.New(rand.NewPCG(e.Seed, 0x0ce))
	began, step := time.Now(), firingPeriod/time.Duration(e.Locks)
	var all sync.WaitGroup
	for n := 0; ctxtime.Sleep(ctx, time.Until(began.Add(time.Duration(n)*step))) == nil; n++ {
		lock, round := n%e.Locks, n/e.Locks
		for i := range e.Clients {
			q := request{
				client: i, lock: Lock(lock), firing: round + 1, retry: lock%2 == 1,
				delay: time.Duration(rng.Int64N(int64(firingSpread))), job: jobTimes[(round+lock)%len(jobTimes)],
			}
			if q.job == shortJob && rng.Float64() < failShare {
				q.status = 1
			}
			all.Go(func() {
				if err := q.run(ctx, e); err != nil {
					cancel(fmt.Errorf("client %d: %w", i, err))
				}
			})
		}
	}
	all.Wait()
	if err := context.Cause(ctx); err != ctx.Err() {
		return err
	}
	return nil
}

// run makes the request, and runs the job unless the request is skipped. Each request has its own
// user and process number, because the client's previous job may still be running.
func (q request) run(ctx context.Context, e *Env) error {
	if ctxtime.Sleep(ctx, q.delay) != nil {
		return nil
	}
	c := &Client{env: e, number: q.client, firing: q.firing}
	c.newIdentity()
	o := c.options([]string{q.lock})
	o.Once, o.Retry = onceWindow, q.retry
	o.Job.Name = q.lock // the clients may count as different users
	h, err := c.acquire(o)
	if h == nil {
		return err
	}
	_ = ctxtime.Sleep(ctx, q.job) // the job ends early when the workload ends
	c.end(h, q.status, func(ctx context.Context) error { return h.locker.Finish(ctx, q.status) })
	return nil
}

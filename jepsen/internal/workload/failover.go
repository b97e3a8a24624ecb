package workload

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"

	"github.com/lockerd/lockerd/internal/test/testjob"
	"github.com/lockerd/lockerd/jepsen/internal/gen"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// longJobs is the share of jobs that work for longer than their failover time. An outage of the
// servers pauses only those.
const longJobs = 0.1

// runFailoverJob runs a job of any shape but sudo. lockersh cannot pause root's processes, so the hold
// of such a job does not fail over.
func runFailoverJob(ctx context.Context, c *Client, a gen.Action) error {
	shape := pick(c, testjob.Shapes)
	for shape.Name == "sudo" {
		shape = pick(c, testjob.Shapes)
	}
	if a.Roll < longJobs {
		a.Hold += c.env.Jobs.Failover
	}
	return c.runJob(ctx, a, shape, pick(c, jobEnds))
}

// outlastCut keeps a job at work while its host is cut off, and for lingerTime afterwards. The judge then
// sees a job that does not pause, and a job that goes on without its lock.
func outlastCut(j *testjob.Job, host JobHost) {
	if host.Up() == nil {
		happens(pausedTime, func() bool { return host.Up() != nil || workersGone(j) })
		happens(lingerTime, func() bool { return workersGone(j) })
	}
}

// ProbeLocks runs one more job under each lock. The hold of a dead host rightly lasts until somebody wants
// its lock. A hold that is left after ProbeLocks is stuck.
func (e *Env) ProbeLocks() error {
	over, cancel := context.WithCancel(context.Background())
	cancel() // the run is over, so each job waits only for drainTime
	errs := make([]error, e.Locks)
	var all sync.WaitGroup
	for i := range errs {
		c := &Client{env: e, number: i, rng: rand.New(rand.NewPCG(e.Seed, uint64(i)))}
		all.Go(func() {
			errs[i] = c.runJob(over, gen.Action{Locks: []int{i}}, testjob.Probe, jobEnd{name: history.Finished})
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

package simhost

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/loadgen"
)

const (
	// A team is ten jobs: seven for a licence, of which three ask from inside a lock of their own, two for any
	// board, and one for two pools at once.
	teamSize = 10
	maxTeams = schema.MaxLocks / 2

	arrivalPause = time.Millisecond
	urgentEvery  = 5 // one in so many requests for a pool has a priority
)

// Pools are shared resources with the jobs that use them.
type Pools struct {
	*Farm
	teams  uint32 // how many fit
	boards []string
	mean   time.Duration
}

// FillPools makes pools of a size that suits so many waiters, and keeps exactly as many jobs running as
// fit. Their lengths are random, with the given mean.
func (f *Farm) FillPools(waiters int, mean time.Duration) (*Pools, error) {
	p := &Pools{Farm: f, teams: uint32(min((waiters+299)/300, maxTeams)), mean: mean}
	for i := range 2 * p.teams {
		p.boards = append(p.boards, fmt.Sprint("farm/board-", i))
	}
	return p, p.Add(int(p.teams) * teamSize)
}

// Add starts n further jobs, 1,000 in a second, and returns when each runs or waits. A new job of the
// same kind replaces each one that ends.
func (p *Pools) Add(n int) error {
	began := time.Now()
	return loadgen.Each(p.ctx, n, parallelStarts, func(ctx context.Context, i int) error {
		time.Sleep(time.Until(began.Add(time.Duration(i) * arrivalPause)))
		return p.start(ctx, i%teamSize)
	})
}

func (p *Pools) start(ctx context.Context, kind int) error {
	place := rand.N(len(p.hosts))
	j := p.newJob(place, time.Duration(rand.ExpFloat64()*float64(p.mean)))
	q := &j.request
	switch {
	case kind < 7:
		q.Locks, q.Mode, q.Slots = []string{"farm/licence"}, schema.Slots, 7*p.teams
	case kind < 9:
		q.Locks = p.boards
	default:
		q.Locks, q.Choice, q.Mode, q.Slots = []string{"farm/cpu", "farm/memory"}, schema.All, schema.Slots, p.teams
	}
	if rand.N(urgentEvery) == 0 {
		q.Priority = 10
	}
	var outer *job
	if kind < 3 {
		outer = p.newJob(place, 1000*time.Hour)
		outer.ended = func() {}
		err := outer.lock(ctx)
		if err != nil {
			return err
		}
		q.Inside = []schema.Outer{{Fence: outer.fence, ID: outer.request.ID}}
	}
	j.ended = func() {
		if outer != nil {
			outer.done.Store(true)
		}
		j.after(0, func(ctx context.Context) error { return p.start(ctx, kind) })
	}
	return j.queue(ctx)
}

// queue asks for locks that may be busy. The job's next step comes with its grant, or with the restart of
// its agent.
func (j *job) queue(ctx context.Context) error {
	events, sent := make(chan schema.Event, 1), time.Now()
	res, restarted, err := j.host.acquire(ctx, j.request, func(e schema.Event) {
		select {
		case events <- e:
		default: // only the first event ends the wait
		}
	})
	if err == nil && res.Code == schema.Granted {
		j.obtain(res.Fence, sent, false)
		return nil
	}
	err = expect(schema.Queued, res, err)
	if err == nil {
		j.waits.Go(func() { j.await(sent, events, restarted) })
	}
	return err
}

func (j *job) await(sent time.Time, events <-chan schema.Event, restarted <-chan struct{}) {
	j.waiting.Add(1)
	defer j.waiting.Add(-1)
	select {
	case <-j.ctx.Done():
		return
	case <-restarted:
	case e := <-events:
		if e.Kind == schema.EventGranted {
			j.obtain(e.Fence, sent, true)
			return
		}
	}
	j.request.Turn++
	j.after(0, j.queue)
}

// obtain begins the job. Like a client, it first renews the hold after a long wait.
func (j *job) obtain(fence schema.Fence, sent time.Time, queued bool) {
	j.fence, j.end, j.confirmed = fence, time.Now().Add(j.length), sent
	if !j.times().RenewsAtGrant(queued, time.Since(sent)) {
		j.goOn()
		return
	}
	j.confirmed, j.routine = time.Now(), false
	j.after(0, j.renew)
}

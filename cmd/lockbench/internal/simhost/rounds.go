package simhost

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

// rounds has the jobs of a host that wait for a routine renewal. Each round becomes one schema.RenewHolds, as in
// cluster.Node.Renew. That method needs a goroutine for each job, and after a stall, the one process of
// all hosts would have hundreds of thousands.
type rounds struct {
	mu   sync.Mutex
	open map[time.Duration]*round // by the host's uptime at which they are due
}

type round struct{ jobs []*job }

// join adds a job to a round, and reports whether it is the first one.
func (rs *rounds) join(due time.Duration, j *job) (_ *round, isFirst bool) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	r := rs.open[due]
	if r == nil || len(r.jobs) == schema.MaxRenewals {
		r = new(round)
		rs.open[due] = r
	}
	r.jobs = append(r.jobs, j)
	return r, len(r.jobs) == 1
}

// seal keeps further jobs out of the rounds of that moment.
func (rs *rounds) seal(due time.Duration) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	delete(rs.open, due)
}

func (j *job) joinRound(due time.Duration) {
	f, h := j.Farm, j.host
	r, isFirst := h.rounds.join(due, j)
	if !isFirst {
		return
	}
	time.AfterFunc(time.Until(h.booted.Add(due)), func() {
		h.rounds.seal(due)
		f.take(func(ctx context.Context) { h.renewAll(ctx, r.jobs) })
	})
}

// renewAll lets each job renew by itself if the table skips it, or if the servers do not know the command.
func (h *host) renewAll(ctx context.Context, jobs []*job) {
	sent := time.Now()
	c := schema.RenewHolds{Renewals: make([]schema.Renewal, len(jobs))}
	for i, j := range jobs {
		c.Renewals[i] = j.renewal(sent).Short()
	}
	res, err := h.submit(ctx, c)
	applied := err == nil && res.Code == schema.Done
	for i, j := range jobs {
		if applied && !slices.Contains(res.Left, uint32(i)) {
			j.renewed(sent)
			continue
		}
		j.routine = false
		j.start(func(ctx context.Context) error { return j.renewSince(ctx, sent) })
	}
}

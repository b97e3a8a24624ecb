package main

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/internal/test/loadgen"
)

// handoff measures how fast one lock passes through a queue of waiters.
type handoff struct {
	target
	waiters int
}

func (p *program) handoffCommand() *cobra.Command {
	var m handoff
	c := &cobra.Command{
		Use:   "handoff",
		Short: "Pass one lock through a queue",
		Long: `One client holds a lock and many wait for it. Each releases the lock as soon as it
gets it. A handoff begins when the UNLOCK is sent, and ends when the next client has
read its grant. If the queue is empty before --for has passed, the clients queue
again. The time for queueing does not count. After --for, the lock passes through
the rest of the queue, so that it is free at the end.`,
	}
	m.flags(c, p)
	c.Flags().IntVar(&m.waiters, "waiters", 100, "this `many` clients wait, spread over the servers")
	return p.bind(c, &m)
}

func (m *handoff) validate() error { return m.target.validate("waiters", m.waiters) }

func (m *handoff) run(ctx context.Context, p *program) (result, error) {
	return m.target.run(ctx, p, m.waiters+1, m.measure)
}

type handoffResult struct {
	Servers int            `json:"servers"`
	Waiters int            `json:"waiters"`
	Proto   int            `json:"proto"`
	Seconds float64        `json:"seconds"`
	Rate    float64        `json:"handoffs_per_second"`
	Handoff loadgen.Spread `json:"handoff"`
	Queued  float64        `json:"queued_per_second"`
	// Swaps counts the clients that were overtaken. B overtakes A if B sends its LOCK when A is
	// already queued, and still gets the lock first. Clients send their LOCKs at the same time,
	// over several servers. If each of two LOCKs was sent before the other was reported as queued,
	// neither came first, and the pair does not count.
	Swaps int `json:"swaps"`
}

func (r *handoffResult) table() [][]any {
	return [][]any{
		{"servers", "waiters", "proto", "queued/s", "handoffs/s", "p50 ms", "p99 ms", "worst ms", "swaps"},
		{r.Servers, r.Waiters, r.Proto, r.Queued, r.Rate, r.Handoff, r.Swaps},
	}
}

func (r *handoffResult) missed() []string { return nil } // there are no goals

// waiter is a client in the queue of one round.
type waiter struct {
	loadgen.Line
	asked, queued time.Time
}

// measure fills the queue and passes the lock through it, repeatedly, until --for has passed.
func (m *handoff) measure(ctx context.Context, ports []loadgen.Port) (result, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conns, err := loadgen.ConnectAll(ctx, m.waiters+1, m.proto, ports)
	if err != nil {
		return nil, err
	}
	r := &handoffResult{Servers: len(ports), Waiters: m.waiters, Proto: m.proto}
	var all loadgen.Samples
	var queueing, passing time.Duration
	queued := 0
	for passing < m.time && len(all) < loadgen.MaxSamples && ctx.Err() == nil {
		round, err := queue(ctx, conns)
		if err == nil {
			err = round.pass(ctx, m.time-passing)
		}
		if err != nil {
			return nil, err
		}
		queueing += round.queueing
		queued += m.waiters
		all = append(all, round.handoffs...)
		passing += round.passing
		r.Swaps += swaps(round.order)
		if len(round.order) < m.waiters {
			break // the time ran out during the round; the rest of the queue was not measured
		}
	}
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	r.Seconds, r.Rate, r.Queued = passing.Seconds(), loadgen.Rate(len(all), passing), loadgen.Rate(queued, queueing)
	r.Handoff = all.Spread()
	return r, nil
}

// round is one cycle of the measurement: queue fills the queue, and pass empties it.
type round struct {
	first             *waiter   // takes the lock before the others queue
	waiters           []*waiter // the others
	queueing, passing time.Duration
	handoffs          loadgen.Samples
	order             []*waiter // the waiters that got the lock, in the order of their grants
}

// parallelLocks is how many clients queue at a time.
const parallelLocks = 1024

// queue takes the lock for the first client and queues all others.
func queue(ctx context.Context, conns []*loadgen.Conn) (*round, error) {
	all := make([]*waiter, len(conns))
	for i, c := range conns {
		all[i] = &waiter{Line: loadgen.Line{Conn: c, Owner: loadgen.NewOwner(fmt.Sprintf("bench-%d", i), "bench")}}
	}
	r := &round{first: all[0], waiters: all[1:]}
	if err := r.first.Ask(&r.first.Take); err != nil {
		return nil, fmt.Errorf("lock: %w", err)
	}
	began := time.Now()
	err := loadgen.Each(ctx, len(r.waiters), parallelLocks, func(_ context.Context, i int) error { return r.waiters[i].queue() })
	r.queueing = time.Since(began)
	return r, err
}

// queue sends the LOCK and returns when the server has answered that the client must wait.
func (w *waiter) queue() error {
	w.asked = time.Now()
	err := w.Queue(&w.Take)
	w.queued = time.Now()
	return err
}

// Lock waits for the grant of the request that queue has sent.
func (w *waiter) Lock(context.Context) error { return w.Answer(&w.Take) }

// slowHandoff is how much each waiter adds to the timeout of a round.
const slowHandoff = 100 * time.Millisecond

// pass releases the first hold, and measures the handoffs that happen within limit.
func (r *round) pass(ctx context.Context, limit time.Duration) error {
	q := loadgen.Queue{Holder: r.first}
	deadline := time.Now().Add(limit + loadgen.ReplyTime + time.Duration(len(r.waiters))*slowHandoff)
	for _, w := range r.waiters {
		if err := w.SetReadDeadline(deadline); err != nil {
			return err
		}
		q.Waiters = append(q.Waiters, w)
	}
	h, err := q.Pass(ctx, limit)
	r.handoffs, r.passing = h.Times, h.Length
	for _, i := range h.Order {
		r.order = append(r.order, r.waiters[i])
	}
	return err
}

// swaps counts the clients that were overtaken. order lists the clients in the order of their grants.
// handoffResult.Swaps defines overtaking.
func swaps(order []*waiter) int {
	n := 0
	var latest time.Time // maximum of the field asked, over the clients before w
	for _, w := range order {
		if w.queued.Before(latest) {
			n++
		}
		if w.asked.After(latest) {
			latest = w.asked
		}
	}
	return n
}

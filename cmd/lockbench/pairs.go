package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/transport"
)

// warmUp is how long clients run before they are measured.
const warmUp = 500 * time.Millisecond

// pairs measures locking and unlocking without competition: each client has its own lock.
type pairs struct {
	target
	clients   int
	reconnect bool
	pipeline  int
}

func (p *program) pairsCommand() *cobra.Command {
	var m pairs
	c := &cobra.Command{
		Use:   "pairs",
		Short: "Lock and unlock, each client its own lock",
		Long: `Each client locks and unlocks a lock of its own, over and over, on one connection.
The time of a pair begins when the LOCK is sent, and ends when the answer to the UNLOCK is read.`,
	}
	m.flags(c, p)
	f := c.Flags()
	f.IntVar(&m.clients, "clients", 1, "run this `many` clients, spread over the servers")
	f.BoolVar(&m.reconnect, "reconnect", false, "open a new connection for each request, like IPC::Locker")
	f.IntVar(&m.pipeline, "pipeline", 1, "send this many `pairs` at a time on each connection, without waiting for answers")
	return p.bind(c, &m)
}

func (m *pairs) validate() error {
	if m.reconnect && m.pipeline > 1 {
		return errors.New("--reconnect and --pipeline exclude each other")
	}
	return errors.Join(m.target.validate("clients", m.clients), inRange("pipeline", m.pipeline, 1, maxPipeline))
}

func (m *pairs) run(ctx context.Context, p *program) (result, error) {
	return m.target.run(ctx, p, m.clients, m.measure)
}

type pairsResult struct {
	Servers   int     `json:"servers"`
	Clients   int     `json:"clients"`
	Proto     int     `json:"proto"`
	Reconnect bool    `json:"reconnect"`
	Pipeline  int     `json:"pipeline"`
	Seconds   float64 `json:"seconds"`
	Rate      float64 `json:"pairs_per_second"`
	Pair      spread  `json:"pair"`
}

func (r *pairsResult) table() [][]any {
	return [][]any{
		{"servers", "clients", "proto", "reconnect", "pipeline", "pairs/s", "p50 ms", "p99 ms", "worst ms"},
		{r.Servers, r.Clients, r.Proto, r.Reconnect, r.Pipeline, r.Rate, r.Pair},
	}
}

func (r *pairsResult) missed() []string { return nil } // there are no goals

// window is the time after the warm-up. Only the pairs that end in it are measured.
type window struct{ begin, end time.Time }

// measure runs the clients against the servers at the ports.
func (m *pairs) measure(ctx context.Context, ports []port) (result, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var conns []*conn
	if !m.reconnect {
		var err error
		if conns, err = connectAll(ctx, m.clients, m.proto, ports); err != nil {
			return nil, err
		}
	}
	begin := time.Now().Add(min(warmUp, m.time))
	w := window{begin, begin.Add(m.time)}
	parts := make([]samples, m.clients)
	maxPairs := maxSamples / m.clients
	err := each(ctx, m.clients, m.clients, func(ctx context.Context, i int) (err error) {
		o := newOwner(fmt.Sprintf("bench-%d", i), fmt.Sprintf("bench-%d", i))
		if m.reconnect {
			d := dialerFor(i, m.proto, ports[i%len(ports)])
			parts[i], err = w.pairs(o, maxPairs, func(q *transport.Request) error { return d.once(ctx, q) })
			return err
		}
		c := conns[i]
		defer context.AfterFunc(ctx, func() { _ = c.Close() })()
		if m.pipeline > 1 {
			parts[i], err = w.pipelined(c, i, m.pipeline, maxPairs)
		} else {
			parts[i], err = w.pairs(o, maxPairs, c.ask)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	for _, part := range parts {
		if len(part) >= maxPairs {
			// The client stopped before the time was over, so the rate would be too low.
			return nil, fmt.Errorf("a client reached its limit of %d pairs before the end of the measurement; choose a --for shorter than %v", maxPairs, m.time)
		}
	}
	all := slices.Concat(parts...)
	if len(all) == 0 {
		return nil, fmt.Errorf("no client could lock and unlock within %v", m.time)
	}
	return &pairsResult{
		len(ports), m.clients, m.proto, m.reconnect, m.pipeline, m.time.Seconds(), rate(len(all), m.time), all.spread(),
	}, nil
}

// count appends the duration of a pair, if the pair ended within the window.
func (w window) count(s samples, began, ended time.Time) samples {
	if ended.Before(w.begin) || ended.After(w.end) {
		return s
	}
	return append(s, ended.Sub(began))
}

// pairs locks and unlocks until the window ends, or until it has recorded maxPairs samples. It
// calls the function ask for each request.
func (w window) pairs(o *owner, maxPairs int, ask func(*transport.Request) error) (s samples, err error) {
	for now := time.Now(); now.Before(w.end) && len(s) < maxPairs; {
		began := now
		if err := ask(&o.lock); err != nil {
			return nil, fmt.Errorf("lock: %w", err)
		}
		if err := ask(&o.unlock); err != nil {
			return nil, fmt.Errorf("unlock: %w", err)
		}
		now = time.Now()
		s = w.count(s, began, now)
	}
	return s, nil
}

// pipelined does the same as [window.pairs], but on one connection and without waiting for each
// answer. Up to depth pairs are in flight at a time, each for a different lock. The requests and
// answers are small enough to fit into the socket buffers, so writing does not block.
func (w window) pipelined(c *conn, client, depth, maxPairs int) (s samples, err error) {
	owners := make([]*owner, depth)
	began := make([]time.Time, depth)
	for i := range owners {
		name := fmt.Sprintf("bench-%d-%d", client, i)
		owners[i] = newOwner(name, name)
	}
	for sent, answered := 0, 0; ; {
		now := time.Now()
		for ; sent-answered < depth && now.Before(w.end) && len(s) < maxPairs; sent++ {
			i := sent % depth
			began[i] = now
			c.put(&owners[i].lock)
			c.put(&owners[i].unlock)
		}
		if sent == answered {
			return s, nil
		}
		if len(c.out) > 0 {
			if err := c.send(); err != nil {
				return nil, err
			}
		}
		// Before writing more requests, handle all answers that are in the read buffer.
		for more := true; more; more = sent > answered && c.in.Buffered() > 0 {
			i := answered % depth
			if err := c.answer(&owners[i].lock); err != nil {
				return nil, fmt.Errorf("lock: %w", err)
			}
			if err := c.answer(&owners[i].unlock); err != nil {
				return nil, fmt.Errorf("unlock: %w", err)
			}
			s = w.count(s, began[i], time.Now())
			answered++
		}
	}
}

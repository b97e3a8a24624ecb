package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/internal/test/loadgen"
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
	Servers   int            `json:"servers"`
	Clients   int            `json:"clients"`
	Proto     int            `json:"proto"`
	Reconnect bool           `json:"reconnect"`
	Pipeline  int            `json:"pipeline"`
	Seconds   float64        `json:"seconds"`
	Rate      float64        `json:"pairs_per_second"`
	Pair      loadgen.Spread `json:"pair"`
}

func (r *pairsResult) table() [][]any {
	return [][]any{
		{"servers", "clients", "proto", "reconnect", "pipeline", "pairs/s", "p50 ms", "p99 ms", "worst ms"},
		{r.Servers, r.Clients, r.Proto, r.Reconnect, r.Pipeline, r.Rate, r.Pair},
	}
}

func (r *pairsResult) missed() []string { return nil } // there are no goals

// measure runs the clients against the servers at the ports.
func (m *pairs) measure(ctx context.Context, ports []loadgen.Port) (result, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	all, err := m.generate(ctx, ports)
	if err != nil {
		return nil, err
	}
	return &pairsResult{
		len(ports), m.clients, m.proto, m.reconnect, m.pipeline, m.time.Seconds(), loadgen.Rate(len(all), m.time), all.Spread(),
	}, nil
}

// generate makes the kind of clients that the options ask for, and runs them.
func (m *pairs) generate(ctx context.Context, ports []loadgen.Port) (_ loadgen.Samples, err error) {
	var conns []*loadgen.Conn
	if !m.reconnect {
		if conns, err = loadgen.ConnectAll(ctx, m.clients, m.proto, ports); err != nil {
			return nil, err
		}
	}
	warm := min(warmUp, m.time)
	if m.pipeline > 1 {
		return loadgen.Pipelined(ctx, conns, m.pipeline, warm, m.time)
	}
	clients := make([]loadgen.Locker, m.clients)
	for i := range clients {
		name := fmt.Sprint("bench-", i)
		if o := loadgen.NewOwner(name, name); m.reconnect {
			clients[i] = &reconnecting{loadgen.DialerFor(i, m.proto, ports[i%len(ports)]), o}
		} else {
			clients[i] = loadgen.Line{Conn: conns[i], Owner: o}
		}
	}
	return loadgen.Pairs(ctx, clients, warm, m.time)
}

// reconnecting is a client that opens a connection for each request.
type reconnecting struct {
	loadgen.Dialer
	*loadgen.Owner
}

func (r *reconnecting) Lock(ctx context.Context) error   { return r.Once(ctx, &r.Take) }
func (r *reconnecting) Unlock(ctx context.Context) error { return r.Once(ctx, &r.Release) }

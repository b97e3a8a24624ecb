package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/cmd/lockbench/internal/simhost"
	"github.com/lockerd/lockerd/internal/test/loadgen"
	"github.com/lockerd/lockerd/systest/farm"
)

const (
	memoryClients = 64
	memoryHosts   = 1000
)

// memory measures how much a server grows with each hold.
type memory struct{ holds int }

func (p *program) memoryCommand() *cobra.Command {
	var m memory
	c := &cobra.Command{
		Use:   "memory",
		Short: "Take many locks, and measure the memory of a server",
		Long: fmt.Sprintf(`Clients take locks as IPC::Locker does, with autounlock and a time limit. Each lock
is for another process, on one of %d hosts. The result is the server's peak of
resident memory, less its memory before the first lock. So it includes garbage that
has not been collected yet.`, memoryHosts),
	}
	c.Flags().IntVar(&m.holds, "holds", 200_000, "take this `many` locks")
	return p.bind(c, &m)
}

func (m *memory) validate() error { return inRange("holds", m.holds, 1, maxHolds) }

type memoryResult struct {
	Holds     int     `json:"holds"`
	Empty     int64   `json:"empty_resident_bytes"`
	Peak      int64   `json:"peak_resident_bytes"`
	PerHold   int64   `json:"bytes_per_hold"`
	Processor float64 `json:"processor_seconds"`
}

func (r *memoryResult) table() [][]any {
	return [][]any{
		{"holds", "empty MB", "peak MB", "bytes/hold", "processor s"},
		{r.Holds, r.Empty / megabyte, r.Peak / megabyte, r.PerHold, fmt.Sprintf("%.1f", r.Processor)},
	}
}

func (r *memoryResult) missed() []string { return nil } // there are no goals

func (m *memory) run(ctx context.Context, p *program) (_ result, err error) {
	f, err := p.start(ctx, farm.Options{Args: noPidstat})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conns, err := loadgen.ConnectAll(ctx, memoryClients, 1, f.ports(f.Nodes))
	if err != nil {
		return nil, err
	}
	empty, err := usageOf(f.Nodes[0])
	if err != nil {
		return nil, err
	}
	err = loadgen.Each(ctx, len(conns), len(conns), func(ctx context.Context, client int) (err error) {
		for i := client; i < m.holds && err == nil && ctx.Err() == nil; i += len(conns) {
			host, pid := simhost.Name(i%memoryHosts), int32(1000+i/memoryHosts)
			q := loadgen.NewOwner(fmt.Sprintf("%s_%d_batch", host, pid), fmt.Sprintf("farm/job-%07d", i)).Take
			q.Autounlock, q.Host, q.PID, q.Timeout = true, host, pid, 24*time.Hour
			err = conns[client].Ask(&q)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	full, err := usageOf(f.Nodes[0])
	return &memoryResult{m.holds, empty.peak, full.peak, (full.peak - empty.peak) / int64(m.holds), (full.processor - empty.processor).Seconds()}, err
}

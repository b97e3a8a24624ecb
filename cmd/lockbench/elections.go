package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"runtime"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/test/loadgen"
	"github.com/lockerd/lockerd/systest/farm"
)

// elections counts the elections that happen only because the machine is busy.
type elections struct {
	time          time.Duration
	servers, busy int // busy is the number of busy loops
	clients       int
}

// lightPause is how long a client sleeps after each pair of LOCK and UNLOCK, to keep the load light.
const lightPause = 20 * time.Millisecond

func (p *program) electionsCommand() *cobra.Command {
	var m elections
	c := &cobra.Command{
		Use:   "elections",
		Short: "Count needless elections on a busy machine",
		Long: fmt.Sprintf(`A cluster runs beside busy loops, which use all processors completely. A few
clients lock and unlock, with a pause of %v after each pair. The cluster must
keep its leader. Goal: no change of term. The time of the worst pair includes
its failed attempts.`, lightPause),
	}
	f := c.Flags()
	f.DurationVar(&m.time, "for", time.Minute, "watch for this `long`")
	f.IntVar(&m.servers, "servers", 3, "start this `many` servers")
	f.IntVar(&m.busy, "busy", runtime.NumCPU(), "run this `many` busy loops beside them")
	f.IntVar(&m.clients, "clients", 4, "run this `many` clients")
	f.BoolVar(&p.noGoals, "no-goals", false, "only measure: exit with 0 when the goal is missed")
	return p.bind(c, &m)
}

func (m *elections) validate() error {
	return errors.Join(inRange("for", m.time, time.Millisecond, maxTime), inRange("servers", m.servers, 1, maxServers),
		inRange("busy", m.busy, 0, 1024), inRange("clients", m.clients, 1, maxClients))
}

type electionsResult struct {
	Servers   int            `json:"servers"`
	Busy      int            `json:"busy"`
	Seconds   float64        `json:"seconds"`
	Elections uint64         `json:"elections"` // changes of term
	Pairs     int64          `json:"pairs"`
	Worst     loadgen.Millis `json:"worst_pair_ms"`
}

func (r *electionsResult) table() [][]any {
	return [][]any{
		{"servers", "busy loops", "seconds", "elections", "goal", "pairs", "worst ms"},
		{r.Servers, r.Busy, r.Seconds, r.Elections, 0, r.Pairs, r.Worst},
	}
}

func (r *electionsResult) missed() []string {
	if r.Elections == 0 {
		return nil
	}
	return []string{fmt.Sprintf("%d elections, the goal is 0", r.Elections)}
}

func (m *elections) run(ctx context.Context, p *program) (_ result, err error) {
	f, err := farm.New(ctx, farm.Options{Binary: p.lockerd, Servers: m.servers})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	before, err := newestTerm(ctx, f)
	if err != nil {
		return nil, err
	}
	var loops []*exec.Cmd
	defer func() { killAll(loops...) }()
	for range m.busy {
		c, err := startSelf("spin")
		if err != nil {
			return nil, fmt.Errorf("start a busy loop: %w", err)
		}
		loops = append(loops, c)
	}
	clients := make([]*busy, m.clients)
	for i := range clients {
		clients[i] = newBusy(fmt.Sprint("calm-", i), []loadgen.Port{{Addr: f.Nodes[i%len(f.Nodes)].Client()}})
		clients[i].pause = lightPause
	}
	began := time.Now()
	l := startLoad(ctx, clients)
	defer l.stop()
	if err := ctxtime.Sleep(ctx, m.time); err != nil {
		return nil, err
	}
	took := time.Since(began)
	l.stop()
	killAll(loops...)
	after, err := newestTerm(ctx, f)
	if err != nil {
		return nil, err
	}
	r := &electionsResult{Servers: m.servers, Busy: m.busy, Seconds: took.Round(time.Millisecond).Seconds(), Elections: after - before}
	for _, b := range clients {
		r.Pairs += b.pairs.Load()
		r.Worst = max(r.Worst, loadgen.Millis(b.worst.Load()))
		if b.pairs.Load() == 0 {
			return nil, fmt.Errorf("a client could not lock and unlock even once within %v", took)
		}
	}
	return r, nil
}

// newestTerm returns the highest term that any node reports.
func newestTerm(ctx context.Context, f *farm.Farm) (term uint64, err error) {
	for _, n := range f.Nodes {
		s, err := n.Status(ctx)
		if err != nil {
			return 0, err
		}
		term = max(term, s.Term)
	}
	return term, nil
}

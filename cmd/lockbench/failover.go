package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/test/loadgen"
	"github.com/lockerd/lockerd/systest/farm"
)

// Goals of a failover.
const (
	goalMedian = 150 * time.Millisecond
	goalWorst  = 2 * time.Second
	goalCut    = 4 * time.Second // replaces goalWorst with --cut
)

const (
	runTime   = 30 * time.Second // the timeout of one run, including the restart
	loadPairs = 5                // LOCK and UNLOCK pairs that each client completes before the kill
)

// failover measures how long busy clients get no answer when the leader dies.
type failover struct {
	runs, clients, servers int
	every                  time.Duration
	cut                    bool
}

func (p *program) failoverCommand() *cobra.Command {
	var m failover
	c := &cobra.Command{
		Use:   "failover",
		Short: "Kill the leader under load, and measure how long clients wait",
		Long: fmt.Sprintf(`The leader is killed with SIGKILL while clients lock and unlock, each its own
lock. For every client, the time is measured from the kill until the client reads
the grant of a LOCK that it sent after the kill. Then the node is started again.
The next run begins when all nodes have the whole table and --every has passed.
Keep --every above 5 s. A node starts an election early when it notices that
the leader's process has ended, but it does so at most once in 5 s. Otherwise
it waits for Raft's normal timeout.

There are two kinds of clients, --clients of each. Attached clients connect only to
the other nodes, like the clients of agents. Walking clients know all nodes and are
spread over them. They go to the next node when their connection ends or is silent
for %v.

With --cut, each node runs in its own network namespace. The leader is not killed
but cut off: its packets are dropped, and its peers and clients are not told. This
needs root.

Goals: for a kill, p50 under %v and worst under %v; for a cut, worst of the
attached clients under %v.`, walkingTimeout, goalMedian, goalWorst, goalCut),
	}
	f := c.Flags()
	f.IntVar(&m.runs, "runs", 20, "kill this `many` leaders")
	f.DurationVar(&m.every, "every", 6*time.Second, "leave at least this `time` between the starts of two runs")
	f.IntVar(&m.clients, "clients", 16, "run this `many` clients of each kind")
	f.IntVar(&m.servers, "servers", 3, "start this `many` servers")
	f.BoolVar(&m.cut, "cut", false, "drop the leader's packets instead of killing it")
	p.keysFlag(c)
	f.BoolVar(&p.noGoals, "no-goals", false, "only measure: exit with 0 when goals are missed")
	return p.bind(c, &m)
}

func (m *failover) validate() error {
	return errors.Join(inRange("runs", m.runs, 1, maxRuns), inRange("every", m.every, 0, maxTime), inRange("clients", m.clients, 1, maxClients/2),
		inRange("servers", m.servers, 3, maxServers))
}

// tooSlow returns a message if got is not under the goal, and nil otherwise.
func tooSlow(what string, got loadgen.Millis, goal time.Duration) []string {
	if time.Duration(got) < goal {
		return nil
	}
	return []string{fmt.Sprintf("%s took %s ms, the goal is under %v", what, cell(got), goal)}
}

type failoverResult struct {
	Servers  int            `json:"servers"`
	Clients  int            `json:"clients"`
	Runs     int            `json:"runs"`
	Cut      bool           `json:"cut"`
	Attached loadgen.Spread `json:"attached"`
	Walking  loadgen.Spread `json:"walking"`
	// First summarizes one sample per run: the time until any client got a grant.
	First loadgen.Spread `json:"first"`
}

func (r *failoverResult) table() [][]any {
	median, worst, walking := any(goalMedian), any(goalWorst), any(goalWorst)
	if r.Cut {
		median, worst, walking = "-", goalCut, "-"
	}
	return [][]any{
		{"clients", "runs", "samples", "p50 ms", "p99 ms", "worst ms", "goal p50", "goal worst"},
		{"attached", r.Runs, r.Attached.Count, r.Attached, median, worst},
		{"walking", r.Runs, r.Walking.Count, r.Walking, median, walking},
		{"first of all", r.Runs, r.First.Count, r.First, "-", "-"},
	}
}

func (r *failoverResult) missed() (missed []string) {
	check := func(what string, got loadgen.Millis, goal time.Duration) {
		missed = append(missed, tooSlow(what, got, goal)...)
	}
	if r.Cut {
		check("the worst of the attached clients", r.Attached.Worst, goalCut)
		return missed
	}
	check("half of the attached clients", r.Attached.P50, goalMedian)
	check("the worst of the attached clients", r.Attached.Worst, goalWorst)
	check("half of the walking clients", r.Walking.P50, goalMedian)
	check("the worst of the walking clients", r.Walking.Worst, goalWorst)
	return missed
}

func (m *failover) run(ctx context.Context, p *program) (_ result, err error) {
	if m.cut && !isolated() {
		return nil, isolate(ctx, p)
	}
	if err := allowFiles(2 * m.clients); err != nil {
		return nil, err
	}
	f, err := p.start(ctx, farm.Options{Servers: m.servers, Hosts: m.cut})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	var attached, walking, first loadgen.Samples
	for i := range m.runs {
		next := time.Now().Add(m.every)
		a, w, err := m.once(ctx, f)
		if err != nil {
			return nil, fmt.Errorf("run %d: %w", i+1, err)
		}
		attached, walking = append(attached, a...), append(walking, w...)
		if i < m.runs-1 {
			if err := ctxtime.Sleep(ctx, time.Until(next)); err != nil {
				return nil, err
			}
		}
		first = append(first, slices.Min(slices.Concat(a, w)))
	}
	return &failoverResult{m.servers, m.clients, m.runs, m.cut, attached.Spread(), walking.Spread(), first.Spread()}, nil
}

// once kills one leader or cuts it off, and brings it back. It returns the times from the kill
// to the next grant of each client.
func (m *failover) once(ctx context.Context, f *cluster) (attached, walking loadgen.Samples, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, runTime, fmt.Errorf("the run took longer than %v", runTime))
	defer cancel()
	if err := f.AwaitReady(ctx); err != nil {
		return nil, nil, err
	}
	lead, err := f.AwaitLeader(ctx)
	if err != nil {
		return nil, nil, err
	}
	all, others := f.ports(f.Nodes), f.ports(f.Followers(lead))
	var clients []*busy
	for i := range m.clients {
		clients = append(clients,
			newBusy(fmt.Sprintf("attached-%d", i), others[i%len(others):i%len(others)+1]),
			newBusy(fmt.Sprintf("walking-%d", i), rotate(all, i)))
	}
	l := startLoad(ctx, clients)
	defer l.stop()
	if err := l.await(func(b *busy) bool { return b.pairs.Load() >= loadPairs }); err != nil {
		return nil, nil, err
	}
	// Wait for a random time, so that the kills come at different moments between heartbeats.
	if err := ctxtime.Sleep(ctx, rand.N(200*time.Millisecond)); err != nil {
		return nil, nil, err
	}
	killed := time.Now()
	if m.cut {
		err = lead.Cut()
	} else {
		lead.Kill()
	}
	if err != nil {
		return nil, nil, err
	}
	// From now on, the old leader cannot grant anything.
	l.mark()
	err = l.await(func(b *busy) bool { return b.grant.Load() != nil })
	l.stop()
	for i, b := range clients {
		g := b.grant.Load()
		switch {
		case g == nil:
		case i%2 == 0:
			attached = append(attached, g.Sub(killed))
		default:
			walking = append(walking, g.Sub(killed))
		}
	}
	if err != nil {
		return nil, nil, err
	}
	if m.cut {
		err = lead.Heal()
	} else {
		err = lead.Start()
	}
	if err == nil {
		err = f.AwaitReady(ctx)
	}
	return attached, walking, err
}

// rotate returns a copy of list that begins at index by, and wraps around.
func rotate[T any](list []T, by int) []T {
	by %= len(list)
	return slices.Concat(list[by:], list[:by])
}

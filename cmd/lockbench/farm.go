package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/cmd/lockbench/internal/simhost"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/seek"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/test/loadgen"
	"github.com/lockerd/lockerd/systest/farm"
)

const (
	goalCores = 1.0 / 3 // for the leader, in the steady phase
	goalDelay = 3       // how many times as long an unrelated grant may take beside queues

	maxHosts = 19_000 // a server accepts 20,000 nodes
	maxHolds = 5_000_000

	burstLength = 2 * time.Second
	poolJobTime = 20 * time.Second
	scrapeEvery = 15 * time.Second
)

// noPidstat keeps the leader from looking up the names of simulated hosts. lockctl init sets it too.
var noPidstat = []string{"--pidstat-port", "0"}

// farmLoad measures the servers under the load of a batch farm.
type farmLoad struct {
	hosts, jobs, burst, waiters, servers int
	pinned                               int
	time, failover, jobTime              time.Duration
	until                                string
}

func (p *program) farmCommand() *cobra.Command {
	var m farmLoad
	c := &cobra.Command{
		Use:   "farm",
		Short: "Simulate the hosts and jobs of a farm, and measure the servers",
		Long: fmt.Sprintf(`Each simulated host has a real agent, which runs inside lockbench and connects to
the servers with a key. Each job has a lock of its own. It locks, renews and unlocks
through its agent, like lockersh --failover. The servers' metrics are read every %v.
One job in ten is killed, and its agent reports that.

Up to 320 further jobs fill pools, and last at most 20s on average. They ask for a
licence, some from inside another lock; for any of up to 64 boards; or for two pools at
once. One in five has a priority. The times of grants leave out these requests.

Left out: gossip with the agents, the news for waiters, delays of the network, and
the time for which an agent gathers the renewals of its host.
A job also stays with its agent, while lockersh turns to the servers if an answer
takes %v.

The phases:
  start     all jobs start, as fast as they get their locks
  steady    a new job replaces each one that ends, here and in all other phases
  burst     the further jobs of --burst start within a second, and run for %v
  arrival   the waiters join the queues of the pools, 1,000 in a second
  queues    like steady, but with these queues, which stay to the end
  fill      requests without an effect fill the log, until a snapshot is due
  snapshot  like queues, but first all servers write a snapshot and read it back
  restart   all agents restart, eight at a time, and their waiters ask again
  election  the leader is killed; the phase lasts until every job has renewed

Processor time is shown in percent of a core, for the leader, the busiest
follower, and all agents with their jobs. They all share this machine. Memory is
the highest peak of a server so far. Disk writes are those of the busiest server.
An agent reconnects when it has lost its connection to a server that still runs.
A collection of lockbench's own garbage delays all hosts at once. So there is one
at the end of the start, and others only if lockbench fills half of the memory.
If a phase fails, lockbench still prints the phases before it.

Goals: no job pauses, no agent reconnects, no grant or renewal takes %[2]v, and the
steady phase needs under a third of a core on the leader. Beside the queues, 99 of
100 grants take at most three times as long as in the steady phase.`, scrapeEvery, seek.LocalPatience, burstLength),
	}
	f := c.Flags()
	f.IntVar(&m.hosts, "hosts", 1000, "simulate this `many` hosts")
	f.IntVar(&m.jobs, "jobs", 100_000, "keep this `many` jobs running")
	f.IntVar(&m.burst, "burst", 0, "start this `many` jobs in the burst (default: a tenth of --jobs)")
	f.IntVar(&m.waiters, "waiters", 10_000, "let this `many` further jobs wait for pools")
	f.IntVar(&m.pinned, "pinned", 0, "let this `percentage` of the jobs pin their holds, as writers to NFS do")
	f.IntVar(&m.servers, "servers", 3, "start this `many` servers")
	f.DurationVar(&m.time, "for", 30*time.Second, "stay in each of the phases steady, queues and snapshot for this `long`")
	f.DurationVar(&m.failover, "failover", time.Minute, "the jobs' failover `time`")
	f.DurationVar(&m.jobTime, "job-time", 30*time.Minute, "the mean `time` for which a job runs")
	f.StringVar(&m.until, "until", phaseNames[len(phaseNames)-1], "stop after this `phase`")
	f.BoolVar(&p.noGoals, "no-goals", false, "only measure: exit with 0 when goals are missed")
	return p.bind(c, &m)
}

func (m *farmLoad) validate() error {
	if !slices.Contains(phaseNames[:], m.until) {
		return fmt.Errorf("--until %q names no phase: choose among %s", m.until, strings.Join(phaseNames[:], ", "))
	}
	return errors.Join(inRange("burst", m.burst, 0, maxHolds), inRange("hosts", m.hosts, 1, maxHosts), inRange("jobs", m.jobs, 1, maxHolds), inRange("waiters", m.waiters, 0, maxHolds),
		inRange("pinned", m.pinned, 0, 100), inRange("servers", m.servers, 3, maxServers), inRange("for", m.time, time.Millisecond, maxTime),
		inRange("failover", m.failover, 2*time.Second, maxTime), inRange("job-time", m.jobTime, time.Second, 1000*time.Hour))
}

type farmResult struct {
	Servers  int   `json:"servers"`
	Hosts    int   `json:"hosts"`
	Jobs     int   `json:"jobs"`
	Start    phase `json:"start,omitzero"`
	Steady   phase `json:"steady,omitzero"`
	Burst    phase `json:"burst,omitzero"`
	Arrival  phase `json:"arrival,omitzero"`
	Queues   phase `json:"queues,omitzero"`
	Fill     phase `json:"fill,omitzero"`
	Snapshot phase `json:"snapshot,omitzero"`
	Restart  phase `json:"restart,omitzero"`
	Election phase `json:"election,omitzero"`
}

type phase struct {
	Seconds  float64        `json:"seconds"`
	Leader   float64        `json:"leader_cores"`
	Follower float64        `json:"follower_cores"`
	Agents   float64        `json:"agents_cores"`
	Memory   int64          `json:"peak_resident_bytes"`
	Disk     float64        `json:"disk_bytes_per_second"`
	Entries  float64        `json:"entries_per_second"`
	Grant    loadgen.Spread `json:"grant"`
	Renewal  loadgen.Spread `json:"renewal"`
	Paused   int            `json:"paused"`
	Waiting  int            `json:"waiting"` // at the end
	Killed   int            `json:"killed"`

	Reconnects  int `json:"reconnects"`
	Elections   int `json:"elections"`
	Collections int `json:"collections"` // of lockbench's own garbage
}

func (r *farmResult) table() [][]any {
	tenths := func(f float64) string { return fmt.Sprintf("%.1f", f) }
	rows := [][]any{
		{"phase", "s", "leader %", "follower %", "agents %", "MB", "disk MB/s", "entries/s", "grants", "p50 ms", "p99 ms", "worst ms", "worst renewal ms", "paused", "waiting", "reconnects", "elections", "collections"},
	}
	for i, p := range r.finished() {
		rows = append(rows, []any{
			phaseNames[i], tenths(p.Seconds), tenths(100 * p.Leader), tenths(100 * p.Follower), tenths(100 * p.Agents), p.Memory / megabyte,
			tenths(p.Disk / megabyte), math.Round(p.Entries), p.Grant.Count, p.Grant, p.Renewal.Worst, p.Paused, p.Waiting, p.Reconnects, p.Elections, p.Collections,
		})
	}
	return rows
}

var phaseNames = [...]string{"start", "steady", "burst", "arrival", "queues", "fill", "snapshot", "restart", "election"}

// finished returns the phases that have been measured, in the order of phaseNames.
func (r *farmResult) finished() []phase {
	all := []phase{r.Start, r.Steady, r.Burst, r.Arrival, r.Queues, r.Fill, r.Snapshot, r.Restart, r.Election}
	return slices.DeleteFunc(all, func(p phase) bool { return p == phase{} })
}

func (r *farmResult) missed() (missed []string) {
	paused, reconnects, worst := 0, 0, loadgen.Millis(0)
	for _, p := range r.finished() {
		paused, worst = paused+p.Paused, max(worst, p.Grant.Worst, p.Renewal.Worst)
		reconnects += p.Reconnects
	}
	missed = tooSlow("the slowest answer", worst, seek.LocalPatience)
	if paused > 0 {
		missed = append(missed, fmt.Sprintf("%d jobs had to pause, the goal is none", paused))
	}
	if reconnects > 0 {
		missed = append(missed, fmt.Sprintf("agents had to reconnect %d times, the goal is never", reconnects))
	}
	if r.Steady.Leader >= goalCores {
		missed = append(missed, fmt.Sprintf("the leader needed %.2f cores, the goal is under a third", r.Steady.Leader))
	}
	if with, without := r.Queues.Grant, r.Steady.Grant; min(with.Count, without.Count) >= 100 && with.P99 > goalDelay*without.P99 {
		missed = append(missed, fmt.Sprintf("99 of 100 grants took %s ms beside the queues, the goal is %d times the %s ms without them", cell(with.P99), goalDelay, cell(without.P99)))
	}
	return missed
}

func (m *farmLoad) run(ctx context.Context, p *program) (_ result, err error) {
	if err := allowFiles(m.hosts * m.servers); err != nil {
		return nil, err
	}
	restore, err := postponeCollections()
	if err != nil {
		return nil, err
	}
	defer restore()
	p.keys = true
	c, err := p.start(ctx, farm.Options{Servers: m.servers, Args: noPidstat})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	var scraping sync.WaitGroup
	defer scraping.Wait()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	cfg := simhost.Config{AgentKey: c.keyFile(keys.Agent), Hosts: m.hosts, Failover: m.failover, Pinned: m.pinned, Fail: fail}
	for _, n := range c.Nodes {
		s, err := n.API().Status(ctx)
		if err != nil {
			return nil, err
		}
		cfg.Servers = append(cfg.Servers, simhost.Server{ID: s.ID, Addr: n.Peer()})
	}
	hosts, err := simhost.Boot(ctx, cfg)
	if err != nil {
		return nil, err
	}
	defer hosts.Close()
	scraping.Go(func() { scrape(ctx, c.Nodes) })

	pools, err := hosts.FillPools(m.waiters, min(m.jobTime, poolJobTime))
	if err != nil {
		return nil, err
	}
	hosts.TakeTally()
	r := &farmResult{Servers: m.servers, Hosts: m.hosts, Jobs: m.jobs}
	snapshots := &snapshotWatch{servers: c.Nodes}
	for i, step := range []struct {
		into *phase
		do   func(lead *farm.Node) error
	}{
		{&r.Start, func(*farm.Node) error {
			defer runtime.GC() // makes room for the garbage of all other phases
			return hosts.Keep(m.jobs, m.jobTime)
		}},
		{&r.Steady, func(*farm.Node) error { return ctxtime.Sleep(ctx, m.time) }},
		{&r.Burst, func(*farm.Node) error { return hosts.Fire(cmp.Or(m.burst, m.jobs/10, 1), burstLength) }},
		{&r.Arrival, func(*farm.Node) error { return pools.Add(m.waiters) }},
		{&r.Queues, func(*farm.Node) error { return ctxtime.Sleep(ctx, m.time) }},
		{&r.Fill, func(*farm.Node) error { return snapshots.provoke(hosts) }},
		{&r.Snapshot, func(*farm.Node) error { return snapshots.await(ctx, m.time) }},
		{&r.Restart, func(*farm.Node) error { return hosts.Restart() }},
		{&r.Election, func(lead *farm.Node) error {
			lead.Kill()
			return hosts.AwaitRenewals()
		}},
	} {
		if *step.into, err = c.measure(ctx, hosts, step.do); err != nil {
			return nil, unfinished{fmt.Errorf("phase %s: %w", phaseNames[i], err), r}
		}
		if phaseNames[i] == m.until {
			break
		}
	}
	return r, nil
}

// scrape reads the servers' metrics as Prometheus would, until ctx ends.
func scrape(ctx context.Context, servers []*farm.Node) {
	for ctxtime.Sleep(ctx, scrapeEvery) == nil {
		for _, n := range servers {
			_, _ = n.API().Metrics(ctx) // the server may have been killed
		}
	}
}

// reading is the state of the farm at one moment.
type reading struct {
	at     time.Time
	lead   *farm.Node
	commit uint64
	term   uint64
	used   map[*farm.Node]usage
	agents time.Duration // the processor time of lockbench, in which the agents run

	collections int
}

func (c *cluster) read(ctx context.Context) (r reading, err error) {
	ctx, cancel := context.WithTimeout(ctx, loadgen.ReplyTime)
	defer cancel()
	if r.lead, err = c.AwaitLeader(ctx); err != nil {
		return r, err
	}
	s, err := r.lead.API().Status(ctx)
	r.at, r.commit, r.term, r.used = time.Now(), s.Commit, s.Term, make(map[*farm.Node]usage)
	r.collections = collections()
	for _, n := range c.Running() {
		if err == nil {
			r.used[n], err = usageOf(n)
		}
	}
	if err == nil {
		r.agents, err = processorTime(os.Getpid())
	}
	return r, err
}

// measure describes the time in which do runs. The server that leads at its end counts as the leader.
func (c *cluster) measure(ctx context.Context, hosts *simhost.Farm, do func(lead *farm.Node) error) (phase, error) {
	from, err := c.read(ctx)
	if err == nil {
		err = do(from.lead)
	}
	if err != nil {
		return phase{}, err
	}
	to, err := c.read(ctx)
	if err != nil {
		return phase{}, err
	}
	span, seen := to.at.Sub(from.at), hosts.TakeTally()
	p := phase{
		Seconds: span.Seconds(), Agents: float64(to.agents-from.agents) / float64(span), Entries: loadgen.Rate(int(to.commit-from.commit), span),
		Grant: seen.Grants.Spread(), Renewal: seen.Renewals.Spread(), Paused: seen.Paused, Waiting: seen.Waiting, Killed: seen.Killed,
		Reconnects: seen.Reconnects, Elections: int(to.term - from.term), Collections: to.collections - from.collections,
	}
	for n, u := range to.used {
		p.Memory, p.Disk = max(p.Memory, u.peak), max(p.Disk, loadgen.Rate(int(u.written-from.used[n].written), span))
		if cores := float64(u.processor-from.used[n].processor) / float64(span); n == to.lead {
			p.Leader = cores
		} else {
			p.Follower = max(p.Follower, cores)
		}
	}
	return p, nil
}

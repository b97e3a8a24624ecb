package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/test/loadgen"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/systest/farm"
	"github.com/lockerd/lockerd/transport"
)

// Goals for the time from the death of a holder to the next grant.
const (
	goalDeathMedian = 20 * time.Millisecond
	goalDeathP99    = 100 * time.Millisecond
)

const (
	deathTime = 20 * time.Second // the timeout for the next grant
	maxDeaths = 100_000
)

// deaths measures how soon the next waiter gets a lock after its holder has died.
type deaths struct {
	runs, servers int
}

func (p *program) deathsCommand() *cobra.Command {
	var m deaths
	c := &cobra.Command{
		Use:   "deaths",
		Short: "Kill processes that hold locks, and measure the time to the next grant",
		Long: fmt.Sprintf(`A process holds a lock with autounlock, and a client of another node waits for the
lock. The process is killed with SIGKILL. The time is measured from just before
kill(2) until the waiter has read its grant, both by the same clock.

Only the death can free the lock. The holder is a process that does nothing.
lockbench sends the LOCK with the holder's pid and start time, over a connection
that stays open. lockbench does not reap the holder before the grant.

If lockbench may set host names, which needs root, each server gets its own.
Then only one server watches the holder, as on real hosts. The next server
watches the next holder. Otherwise all servers watch the holder, and the first
one that sees its death reports it.

Goals: p50 under %v, p99 under %v.`, goalDeathMedian, goalDeathP99),
	}
	f := c.Flags()
	f.IntVar(&m.runs, "runs", 200, "kill this `many` holders, one after the other")
	f.IntVar(&m.servers, "servers", 3, "start this `many` servers")
	p.keysFlag(c)
	f.BoolVar(&p.noGoals, "no-goals", false, "only measure: exit with 0 when goals are missed")
	return p.bind(c, &m)
}

func (m *deaths) validate() error {
	return errors.Join(inRange("runs", m.runs, 1, maxDeaths), inRange("servers", m.servers, 1, maxServers))
}

type deathsResult struct {
	Servers  int            `json:"servers"`
	Runs     int            `json:"runs"`
	Watchers int            `json:"watchers"` // servers that watch each holder
	Death    loadgen.Spread `json:"death"`
}

func (r *deathsResult) table() [][]any {
	return [][]any{
		{"servers", "holders killed", "watched by", "p50 ms", "p99 ms", "worst ms", "goal p50", "goal p99"},
		{r.Servers, r.Runs, r.Watchers, r.Death, goalDeathMedian, goalDeathP99},
	}
}

func (r *deathsResult) missed() []string {
	return append(tooSlow("half of the deaths", r.Death.P50, goalDeathMedian), tooSlow("99% of the deaths", r.Death.P99, goalDeathP99)...)
}

func (m *deaths) run(ctx context.Context, p *program) (_ result, err error) {
	named := farm.CanName()
	f, err := p.start(ctx, farm.Options{Servers: m.servers, Named: named})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// Node i gets two connections: conns[i] for holders, and conns[m.servers+i] for waiters.
	conns, err := loadgen.ConnectAll(ctx, 2*m.servers, 2, f.ports(f.Nodes))
	if err != nil {
		return nil, err
	}
	var all loadgen.Samples
	for i := range m.runs {
		home, other := i%m.servers, (i+1)%m.servers
		took, err := killHolder(ctx, fmt.Sprint("bench-", i), f.Nodes[home], named, conns[home], conns[m.servers+other])
		if cause := context.Cause(ctx); cause != nil {
			return nil, cause
		}
		if err != nil {
			return nil, fmt.Errorf("run %d: %w", i+1, err)
		}
		all = append(all, took)
	}
	r := &deathsResult{Servers: m.servers, Runs: m.runs, Watchers: m.servers, Death: all.Spread()}
	if named {
		r.Watchers = 1
	}
	return r, nil
}

// killHolder starts a process, takes a lock for it, and kills it. The request names the host of the
// node home as the process's host. killHolder returns the time from the kill until a waiter has read
// its grant.
func killHolder(ctx context.Context, lock string, home *farm.Node, named bool, holders, waiters *loadgen.Conn) (time.Duration, error) {
	victim, err := startSelf("idle")
	if err != nil {
		return 0, fmt.Errorf("start a holder: %w", err)
	}
	defer killAll(victim)
	q, err := lockFor(victim.Process.Pid, lock, home, named)
	if err != nil {
		return 0, err
	}
	if err := holders.Ask(q); err != nil {
		return 0, fmt.Errorf("lock for the holder: %w", err)
	}
	next := loadgen.Line{Conn: waiters, Owner: loadgen.NewOwner("waiter-"+lock, lock)}
	if err := next.Queue(&next.Take); err != nil {
		return 0, err
	}
	// Wait for a random time, so that the kills come at different moments between heartbeats.
	if err := ctxtime.Sleep(ctx, rand.N(50*time.Millisecond)); err != nil {
		return 0, err
	}
	if err := next.SetReadDeadline(time.Now().Add(deathTime)); err != nil {
		return 0, err
	}
	var granted time.Time
	answer := make(chan error, 1)
	go func() {
		err := next.Answer(&next.Take)
		granted = time.Now()
		answer <- err
	}()
	killed := time.Now()
	if err := victim.Process.Kill(); err != nil {
		return 0, fmt.Errorf("kill the holder: %w", err)
	}
	if err := <-answer; err != nil {
		return 0, fmt.Errorf("the waiter did not get the lock after the holder was killed: %w", err)
	}
	if granted.Before(killed) {
		return 0, errors.New("the waiter got the lock before the holder was killed")
	}
	if err := next.Ask(&next.Release); err != nil {
		return 0, fmt.Errorf("unlock: %w", err)
	}
	return granted.Sub(killed), nil
}

// lockFor returns the LOCK request for a process.
func lockFor(pid int, lock string, home *farm.Node, named bool) (*transport.Request, error) {
	p, err := pidprobe.Lookup(int32(pid))
	if err != nil {
		return nil, fmt.Errorf("identify the holder: %w", err)
	}
	q := loadgen.NewOwner("holder-"+lock, lock).Take
	q.Autounlock, q.Host, q.PID, q.Start = true, home.Hostname(), p.PID, p.Start
	if !named {
		// All servers share our boot id, so each of them treats the process as local and watches it. With
		// named hosts, the request has no boot id, and q.Host selects a single server.
		q.Boot = pidprobe.Here()
	}
	return &q, nil
}

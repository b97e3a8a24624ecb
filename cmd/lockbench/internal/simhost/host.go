// Package simhost simulates the hosts of a farm in one process, for lockbench farm.
//
// Each host has a real agent, with its own name, boot id and connections to the servers. A job is only a
// timer. It hands its agent the commands into which the client port turns the requests of
// lockersh --failover. The job's connection to the agent, its pings and its anchor are left out, because
// no server sees them. The host, and not its agent, gathers the routine renewals: see rounds.
// Gossip is left out too: each agent would keep a list of all others.
package simhost

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/test/loadgen"
	"github.com/lockerd/lockerd/transport"
)

const (
	// firstPID is above the kernel's PID_MAX_LIMIT, so no job is taken for a real process.
	firstPID = 1<<22 + 1
	// parallelBoots is how many agents start at a time.
	parallelBoots = 8
)

// Server is a server's id, with the address of its peer port.
type Server = cluster.Server

// Config describes a farm.
type Config struct {
	Servers  []Server
	AgentKey string // the path of the agents' key file
	Hosts    int
	Failover time.Duration
	Pinned   int         // the percentage of the jobs that write to a file server, and so pin their holds
	Fail     func(error) // is called when a job gets no lock, or loses it
}

// Farm is a set of hosts. Any goroutine may use it.
type Farm struct {
	Config
	ctx   context.Context
	stop  context.CancelFunc
	hosts []*host
	jobs  atomic.Int64 // how many jobs were made
	steps sync.RWMutex // each step of a job holds it for reading, so that Close can wait

	workers workers
	waits   sync.WaitGroup // a goroutine for each job in a queue
	waiting atomic.Int64

	mu     sync.Mutex
	tally  Tally
	census census
}

// Tally is what the jobs have seen.
type Tally struct {
	Grants, Renewals loadgen.Samples // the times from the requests to the answers
	Paused           int             // jobs that lockersh would have paused
	Killed           int
	Waiting          int // jobs that are in a queue now
	Reconnects       int // connections of an agent to a server, other than the first
}

type host struct {
	name, boot string
	booted     time.Time
	processes  processes
	rounds     rounds

	up        sync.RWMutex // requests hold it for reading, so they wait during a restart
	agent     *cluster.Node
	restarted chan struct{} // closed when this agent has stopped
}

func (h *host) acquire(ctx context.Context, a schema.Acquire, notify func(schema.Event)) (_ schema.Result, restarted <-chan struct{}, _ error) {
	h.up.RLock()
	defer h.up.RUnlock()
	_, res, err := h.agent.Acquire(ctx, a, notify)
	return res, h.restarted, err
}

func (h *host) submit(ctx context.Context, c schema.Command) (schema.Result, error) {
	h.up.RLock()
	defer h.up.RUnlock()
	return h.agent.Submit(ctx, c)
}

func (h *host) renew(ctx context.Context, c schema.Renew, routine bool) (schema.Result, error) {
	h.up.RLock()
	defer h.up.RUnlock()
	if routine {
		return h.agent.Renew(ctx, c)
	}
	return h.agent.Submit(ctx, c)
}

func (h *host) kill(pid int32) {
	h.up.RLock()
	defer h.up.RUnlock()
	h.processes.kill(pid)
}

// Boot starts the hosts, and waits until each agent has joined the cluster. The caller must call Close.
func Boot(ctx context.Context, c Config) (*Farm, error) {
	f := &Farm{Config: c, hosts: make([]*host, c.Hosts)}
	f.ctx, f.stop = context.WithCancel(ctx)
	if err := loadgen.Each(ctx, c.Hosts, parallelBoots, f.boot); err != nil {
		f.Close()
		return nil, fmt.Errorf("start an agent: %w", err)
	}
	return f, nil
}

// Name returns the name of host number i.
func Name(i int) string { return fmt.Sprintf("node%04d.farm.test", i) }

func (f *Farm) boot(ctx context.Context, i int) error {
	h := &host{
		name:   Name(i),
		boot:   fmt.Sprintf("%08x-0000-4000-8000-%012x/4026531836", rand.Uint32(), i),
		booted: time.Now().Add(-rand.N(24 * time.Hour)),
	}
	h.processes.killed = make(map[int32]bool)
	h.rounds.open = make(map[time.Duration]*round)
	f.hosts[i] = h
	return f.startAgent(ctx, h)
}

// Restart stops each agent, and starts a new one. The jobs go on.
func (f *Farm) Restart() error {
	return loadgen.Each(f.ctx, len(f.hosts), parallelBoots, func(ctx context.Context, i int) error {
		h := f.hosts[i]
		h.up.Lock()
		defer h.up.Unlock()
		_ = h.agent.Close(ctx) // an agent has no data to lose
		close(h.restarted)
		return f.startAgent(ctx, h)
	})
}

func (f *Farm) startAgent(ctx context.Context, h *host) error {
	cfg := cluster.Config{
		Name: h.name, Host: h.name, SimulatedBoot: h.boot, Agent: true, Version: product.Version,
		Servers: f.Servers, Access: cluster.Access{KeyFile: f.AgentKey}, Logger: hclog.NewNullLogger(),
		NoLeaderGrace: loadgen.ReplyTime, // lockersh would retry
		Processes:     h.processes.open, Dial: f.dialer(),
	}
	agent, err := cluster.Open(f.ctx, cfg)
	if err != nil {
		return err
	}
	h.agent, h.restarted = agent, make(chan struct{})
	_, err = h.agent.Submit(ctx, schema.Tick{})
	return err
}

// dialer returns the dialer for one agent. It counts Tally.Reconnects.
func (f *Farm) dialer() func(context.Context, string) (net.Conn, error) {
	met := make(map[string]bool) // guarded by f.mu
	return func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := new(transport.Dialer).Dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		if met[addr] {
			f.tally.Reconnects++
		}
		met[addr] = true
		return conn, nil
	}
}

// Close stops the jobs and the agents. It releases no locks.
func (f *Farm) Close() {
	f.stop()
	f.steps.Lock()
	defer f.steps.Unlock()
	f.waits.Wait()
	var closing sync.WaitGroup // all at once, because the remaining agents would keep an overloaded machine busy
	defer closing.Wait()
	for _, h := range f.hosts {
		if h != nil && h.agent != nil {
			closing.Go(func() { _ = h.agent.Close(context.Background()) }) // an agent has no data to lose
		}
	}
}

// TakeTally returns what the jobs have seen since the last call.
func (f *Farm) TakeTally() (t Tally) {
	f.mu.Lock()
	defer f.mu.Unlock()
	t, f.tally = f.tally, Tally{}
	t.Waiting = int(f.waiting.Load())
	return t
}

// census counts the running jobs, by the time at which each sent its latest confirmed request.
type census struct {
	mark        time.Time
	all, behind int // a job is behind if it sent that request before mark
}

// add ignores the zero time.
func (c *census) add(sent time.Time, n int) {
	if sent.IsZero() {
		return
	}
	c.all += n
	if sent.Before(c.mark) {
		c.behind += n
	}
}

// AwaitRenewals returns when a request after its call has granted or renewed the lock of each running job.
func (f *Farm) AwaitRenewals() (err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.census.mark, f.census.behind = time.Now(), f.census.all
	for f.census.behind > 0 && err == nil {
		f.mu.Unlock()
		err = ctxtime.Sleep(f.ctx, 250*time.Millisecond)
		f.mu.Lock()
	}
	return err
}

package cluster

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/pipenet"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// chaosSeeds returns the seeds to run. LOCKERD_SIM_SEED=n means only seed n.
// Otherwise the seeds 1 and 2 are run, or only seed 1 under the race detector.
// LOCKERD_SIM_SEEDS=n extends that range to the seeds 1 to n; it cannot shorten the range.
func chaosSeeds(t *testing.T) []uint64 {
	number := func(name string) uint64 {
		n, err := strconv.ParseUint(os.Getenv(name), 10, 64)
		if err != nil && os.Getenv(name) != "" {
			t.Fatalf("%s: %v", name, err)
		}
		return n
	}
	if seed := number("LOCKERD_SIM_SEED"); seed != 0 {
		return []uint64{seed}
	}
	var seeds []uint64
	for range max(number("LOCKERD_SIM_SEEDS"), uint64(rounds(5))/2, 1) {
		seeds = append(seeds, uint64(len(seeds))+1)
	}
	return seeds
}

// simNode is a node, with a channel that is closed when the node is killed.
type simNode struct {
	*Node
	dead chan struct{}
}

// chaos is a cluster under faults. Its clients use locks in every possible way.
type chaos struct {
	*sim
	seed            uint64
	rng, cleanUpRNG *rand.Rand // rng is for the faults, cleanUpRNG for cleanUp
	check           *checker
	over            chan struct{} // closed when clients must start no new requests

	mu       sync.Mutex
	alive    map[string]*simNode
	requests []*simRequest
	left     []leftover
	joined   map[string]bool // servers that joined after the cluster was bootstrapped
}

// leftover is a release that a node has to do after its client has gone. If the node dies
// first, cleanUp does it.
type leftover struct {
	node    *simNode
	release schema.Release
}

func newChaos(t *testing.T, seed uint64, servers, agents int) *chaos {
	c := &chaos{
		sim:        &sim{t: t, net: pipenet.New(), nodes: make(map[string]*Node), disks: make(map[string]*raftstore.Stores)},
		seed:       seed,
		rng:        rand.New(rand.NewPCG(seed, 0)),
		cleanUpRNG: rand.New(rand.NewPCG(seed, 1<<32)),
		check:      newChecker(t, seed),
		over:       make(chan struct{}),
		alive:      make(map[string]*simNode),
		joined:     make(map[string]bool),
	}
	for i := range servers {
		id := fmt.Sprintf("n%d", i+1)
		c.peers = append(c.peers, Server{ID: id, Addr: id + ":1"})
		c.disks[id] = newSimStores(id)
	}
	for i := range agents {
		c.disks[fmt.Sprintf("agent%d", i+1)] = nil
	}
	for _, id := range c.ids() {
		c.boot(id)
	}
	return c
}

// ids returns the ids of all nodes, sorted, whether they run or not.
func (c *chaos) ids() []string { return slices.Sorted(maps.Keys(c.disks)) }

// boot starts a node with what it has on disk.
func (c *chaos) boot(id string) {
	n := &simNode{dead: make(chan struct{})}
	c.configure = func(cfg *Config) {
		dial := cfg.Dial
		cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			select {
			case <-n.dead:
				return nil, syscall.ENETDOWN
			default:
			}
			return dial(ctx, addr)
		}
		if c.disks[id] == nil {
			_ = cfg.PeerListener.Close()
			cfg.Agent, cfg.PeerListener, cfg.Stores = true, nil, nil
		}
		c.mu.Lock()
		joined := c.joined[id]
		c.mu.Unlock()
		if joined {
			cfg.Servers, cfg.BootstrapExpect, cfg.Join = nil, 1, []string{"any server"}
		}
		cfg.liveServers = c.nearby
		cfg.wallClock = func() time.Time { return time.Now().Add(clockError(id)) }
	}
	n.Node = c.start(id)
	if n.server != nil {
		events, _ := n.Subscribe(1 << 16)
		go c.check.watch(events)
		rc := n.server.raft.ReloadableConfig()
		rc.TrailingLogs = 8 // so that a node that was cut off gets a snapshot
		if err := n.server.raft.ReloadConfig(rc); err != nil {
			c.t.Fatal(err)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.alive[id] = n
}

// kill ends nodes as a power cut does. They send nothing more.
func (c *chaos) kill(ids ...string) {
	var closing sync.WaitGroup
	for _, id := range ids {
		c.mu.Lock()
		n := c.alive[id]
		delete(c.alive, id)
		c.mu.Unlock()
		if n == nil {
			continue
		}
		close(n.dead)
		c.net.Kill(c.addr(id))
		delete(c.nodes, id)
		closing.Go(func() {
			if n.server != nil {
				// Stop Raft as well, so that it does not write to the disk after the death.
				defer func() { _ = n.server.raft.Shutdown().Error() }()
			}
			if err := n.Close(context.Background()); err != nil {
				c.check.fail("close %s: %v", id, err)
			}
		})
	}
	closing.Wait()
}

// pick returns a random running node. If none runs, it waits for one.
func (c *chaos) pick(rng *rand.Rand) *simNode {
	for {
		c.mu.Lock()
		ids := slices.Sorted(maps.Keys(c.alive))
		var n *simNode
		if len(ids) > 0 {
			n = c.alive[ids[rng.IntN(len(ids))]]
		}
		c.mu.Unlock()
		if n != nil {
			return n
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func (c *chaos) stopping() bool {
	select {
	case <-c.over:
		return true
	case <-c.check.stop:
		return true
	default:
		return false
	}
}

func (c *chaos) opened(r *simRequest) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests = append(c.requests, r)
}

func (c *chaos) abandoned(n *simNode, r schema.Release) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.left = append(c.left, leftover{n, r})
}

// describe returns what the cluster knows about a request, for error messages.
func (c *chaos) describe(r *simRequest) string {
	claim, ended := r.node.pending.StateOf(r.claim)
	s := fmt.Sprintf("%v; claim %v fence %d ended %v; pending requests: %+v", r.a.Locks, claim.Ask, claim.Known, ended, r.node.pending.State())
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, n := range c.alive {
		if n.server != nil {
			n.server.replica.View(func(m *fsm.View) {
				h, w := m.Claim(claim.Ask)
				s += fmt.Sprintf("; %s: holds %v, waits %v;", id, h != nil, w != nil)
				for _, name := range r.a.Locks {
					for _, h := range m.Holders(name) {
						s += fmt.Sprintf(" %s is held by %v of %s as fence %d", name, h.Ask, h.Owner, h.Fence)
					}
				}
			})
			break
		}
	}
	return s
}

// injectFault causes one fault. Unless the fault ends by itself, it is undone after a while.
func (c *chaos) injectFault() {
	ids := c.ids()
	one := ids[c.rng.IntN(len(ids))]
	if c.rng.IntN(2) == 0 {
		for id, n := range c.nodes {
			if n.router.leading.Load() != nil {
				one = id
			}
		}
	}
	other := ids[c.rng.IntN(len(ids))]
	duration := time.Duration(c.rng.IntN(4000)) * time.Millisecond
	if c.rng.IntN(6) == 0 {
		duration = 11*time.Second + 3*duration // long enough for the cluster to give up the node
	}
	switch c.rng.IntN(10) {
	case 0, 1:
		c.check.tally("isolations")
		c.net.Isolate(one + ":1")
		time.Sleep(duration)
		c.net.Heal()
	case 2, 3:
		c.check.tally("cuts")
		c.net.Cut(one+":1", other+":1")
		time.Sleep(duration)
		c.net.Heal()
	case 4, 5:
		c.check.tally("crashes")
		c.kill(one)
		if c.rng.IntN(2) == 0 {
			time.Sleep(duration)
		}
		c.boot(one)
	case 6:
		c.check.tally("crashes of all")
		c.kill(ids...)
		for _, id := range ids {
			c.boot(id)
		}
	case 7:
		c.check.tally("transfers")
		c.transfer(c.pick(c.rng).Node, []string{"", c.peers[c.rng.IntN(len(c.peers))].ID}[c.rng.IntN(2)])
	case 8:
		// The others drop old log entries after a snapshot, so an isolated server needs their
		// snapshot later.
		c.check.tally("snapshots")
		c.net.Isolate(other + ":1")
		time.Sleep(duration)
		for _, id := range ids {
			if n := c.nodes[id]; n.server != nil {
				_ = n.server.raft.Snapshot().Error()
			}
		}
		time.Sleep(duration)
		c.net.Heal()
	case 9:
		if g := c.check.live(c.rng.IntN(4)); g != nil {
			c.check.losing(g, "broken")
			c.check.tally("breaks")
			ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
			_, _ = c.pick(c.rng).Submit(ctx, schema.Break{Locks: g.locks[:1], Fence: g.fence, By: "chaos"})
			cancel()
		}
	}
}

// cleanUp does the releases that nodes still had to do when they died.
func (c *chaos) cleanUp(ctx context.Context) {
	c.mu.Lock()
	var left, dead []leftover
	for _, l := range c.left {
		select {
		case <-l.node.dead:
			dead = append(dead, l)
		default:
			left = append(left, l)
		}
	}
	c.left = left
	c.mu.Unlock()
	for _, l := range dead {
		for ctx.Err() == nil {
			try, cancel := context.WithTimeout(ctx, 20*time.Second)
			_, err := c.pick(c.cleanUpRNG).Submit(try, l.release)
			cancel()
			if err == nil {
				break
			}
		}
	}
}

// settle waits until the effects of the faults are over. It then checks that nothing is left in
// the tables and in the nodes.
func (c *chaos) settle() {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	c.cleanUp(ctx)
	time.Sleep(30 * time.Second) // until dead nodes are given up and the cluster is idle
	c.converge()
	written := c.leader().server.replica.AppliedIndex()
	time.Sleep(3 * time.Second)
	if now := c.leader().server.replica.AppliedIndex(); now != written {
		var last raft.Log
		_ = c.leader().server.entries.GetLog(now, &last) // if it fails, the message has an empty entry
		e, _ := schema.DecodeEntry(last.Data)
		c.check.fail("the idle cluster wrote %d log entries in 3 s, want none; the last one is %#v", now-written, e)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.requests {
		select {
		case <-r.node.dead:
			continue
		default:
		}
		if g, waiting, ended := r.state(); waiting && !ended && g == nil && !r.quiet {
			c.check.fail("%s by %s still waits, but got no event that ended it", r.who, r.node.Name())
		}
	}
	for id, n := range c.alive {
		if p := n.pending.State(); len(p.Open)+p.Unnumbered > 0 {
			c.check.fail("%s: %d requests are unanswered and %d not sent, want none; has a route: %v; leader %+v", id, len(p.Open), p.Unnumbered, p.HasRoute, n.router.leader())
			for _, o := range p.Open {
				c.check.fail("%s: unanswered: %T %+v", id, o.Command, o)
			}
		}
		if n.server == nil {
			continue
		}
		n.server.replica.WithMachine(func(m *fsm.Machine) {
			if err := m.Check(); err != nil {
				c.check.fail("%s: %v", id, err)
			}
			count := m.Counts()
			if count.Holds+count.Waits+count.Locks > 0 {
				c.check.fail("%s: got %+v at the end, want no claims", id, count)
			}
			if count.Nodes != len(c.alive) {
				c.check.fail("%s: got %d incarnations for %d nodes, want one each", id, count.Nodes, len(c.alive))
			}
		})
	}
	now, snap := c.leader().server.replica.Capture()
	for _, h := range snap.Holds() {
		c.check.fail("at time %d: hold %+v is left", now, h)
	}
	for _, w := range snap.Waits() {
		c.check.fail("at time %d: wait %+v is left", now, w)
	}
	c.check.conclude()
}

func runChaos(t *testing.T, seed uint64, servers, agents, clients int, d time.Duration) {
	bubble(t, func(t *testing.T) {
		c := newChaos(t, seed, servers, agents)
		defer c.close()
		ctx, cancel := context.WithTimeout(context.Background(), d+10*time.Minute)
		defer cancel()
		c.leader()
		var running, cleaning sync.WaitGroup
		done := make(chan struct{})
		cleaning.Go(func() {
			for {
				select {
				case <-done:
					return
				case <-time.After(time.Second):
					c.cleanUp(ctx)
				}
			}
		})
		for i := range clients {
			cl := &simClient{chaos: c, rng: rand.New(rand.NewPCG(seed, uint64(i)+1)), name: fmt.Sprintf("c%d", i)}
			running.Go(func() { cl.run(ctx) })
		}
		for end := time.Now().Add(d); time.Now().Before(end) && !c.stopping(); {
			time.Sleep(time.Duration(c.rng.IntN(3000)) * time.Millisecond)
			c.injectFault()
		}
		close(c.over)
		c.net.Heal()
		running.Wait()
		for range 2 { // two more faults, without clients
			c.injectFault()
		}
		c.net.Heal()
		close(done)
		cleaning.Wait()
		if !t.Failed() {
			c.settle()
		}
		t.Logf("seed %d: %v", seed, c.check.count)
	})
}

// TestSimulatedChaos has clients use locks in every possible way while nodes crash, networks
// split and leaders change. A checker looks for answers and events that a correct lock service
// would never send. A failure names its seed, and LOCKERD_SIM_SEED=n runs only that seed. The
// seed sets the faults and the requests, but not how goroutines are scheduled. So a rare
// failure may need several runs (-count).
func TestSimulatedChaos(t *testing.T) {
	testenv.Slow(t)
	shapes := []struct {
		name                     string
		servers, agents, clients int
	}{
		{"three servers and agents", 3, 2, 12},
		{"three servers", 3, 0, 12},
		{"five servers", 5, 0, 12},
	}
	for _, s := range sample(shapes) {
		t.Run(s.name, func(t *testing.T) {
			for _, seed := range chaosSeeds(t) {
				runChaos(t, seed, s.servers, s.agents, s.clients, 90*time.Second)
				if t.Failed() {
					return
				}
			}
		})
	}
}

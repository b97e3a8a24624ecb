package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/pipenet"
)

const (
	chaosGrace = 2 * time.Second // the default of Config.OrderGrace

	// slowestThaw is the longest time that a thaw takes in this test.
	slowestThaw = 200 * time.Millisecond

	// chaosSlack is added to chaosGrace. It allows for the time of a thaw, and for rounding.
	chaosSlack = slowestThaw + 50*time.Millisecond
)

// orderChaos is a cluster under faults, while users give orders. It records what becomes of the
// orders in the table.
type orderChaos struct {
	*orderSim
	rng *rand.Rand // for the faults

	mu      sync.Mutex
	dead    map[string]chan struct{} // by name: closed when the running node dies
	history map[schema.OrderID]*orderHistory
	counts  map[string]int
}

// orderHistory has the time of each event of an order: the moment when the first of the
// replicas reported the event.
type orderHistory struct {
	at   map[schema.EventKind]time.Time
	last *schema.Order
}

func newOrderChaos(t *testing.T, seed uint64) *orderChaos {
	c := &orderChaos{
		orderSim: &orderSim{
			sim:   &sim{t: t, net: pipenet.New(), nodes: make(map[string]*Node), disks: make(map[string]*raftstore.Stores)},
			execs: make(map[string]*fakeExecutor),
		},
		rng:  rand.New(rand.NewPCG(seed, 7)),
		dead: make(map[string]chan struct{}), history: make(map[schema.OrderID]*orderHistory), counts: make(map[string]int),
	}
	for i := range 3 {
		id := fmt.Sprintf("n%d", i+1)
		c.peers = append(c.peers, Server{ID: id, Addr: id + ":1"})
		c.disks[id] = newSimStores(id)
	}
	for i, id := range []string{"n1", "n2", "n3", "agent1", "agent2"} {
		c.boot(id, rand.New(rand.NewPCG(seed, 100+uint64(i))))
	}
	c.joined()
	return c
}

// boot starts a node with what it has on disk, and with a new executor.
func (c *orderChaos) boot(id string, rng *rand.Rand) {
	dead := make(chan struct{})
	c.configure = func(cfg *Config) {
		x := newFakeExecutor(id)
		x.rng = rng
		cfg.Executor = x
		cfg.Dial = dialUntilDead(dead, cfg.Dial)
		if c.disks[id] == nil {
			_ = cfg.PeerListener.Close()
			cfg.Agent, cfg.PeerListener, cfg.Stores = true, nil, nil
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.execs[id], c.all, c.dead[id] = x, append(c.all, x), dead
	}
	n := c.launch(id) // c.start would write c.nodes without the mutex, while the users' goroutines read it
	c.mu.Lock()
	c.nodes[id] = n
	c.mu.Unlock()
	if n.server == nil {
		return
	}
	rc := n.server.raft.ReloadableConfig()
	rc.TrailingLogs = 8
	if err := n.server.raft.ReloadConfig(rc); err != nil {
		c.t.Fatal(err)
	}
	go func() {
		for n.life.Context().Err() == nil {
			events, _ := n.Subscribe(1 << 12)
			for e := range events {
				if e.OfOrder() {
					c.learn(e)
				}
			}
		}
	}()
}

// learn records an event of an order.
func (c *orderChaos) learn(e schema.Event) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.history[e.Order.ID]
	if s == nil {
		s = &orderHistory{at: make(map[schema.EventKind]time.Time)}
		c.history[e.Order.ID] = s
	}
	if _, ok := s.at[e.Kind]; !ok {
		s.at[e.Kind] = time.Now()
	}
	if s.last == nil || s.last.State < e.Order.State {
		s.last = e.Order
	}
}

func (c *orderChaos) tally(what string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts[what]++
}

// crash ends a node as a power cut does. The guards of its freezes end with it, and it sends
// nothing more.
func (c *orderChaos) crash(id string) {
	c.mu.Lock()
	n, x := c.nodes[id], c.execs[id]
	close(c.dead[id])
	delete(c.nodes, id)
	c.mu.Unlock()
	x.die()
	c.net.Kill(c.addr(id))
	if n.server != nil {
		defer func() { _ = n.server.raft.Shutdown().Error() }()
	}
	if err := n.Close(context.Background()); err != nil {
		c.t.Errorf("close %s: %v", id, err)
	}
}

// die ends all freezes, as a crash of the host does.
func (x *fakeExecutor) die() {
	x.mu.Lock()
	x.freezeErr, x.prepareErr = errors.New("dead"), errors.New("dead")
	list := slices.Clone(x.parts)
	x.mu.Unlock()
	for _, f := range list {
		f.undo("died")
	}
}

func (c *orderChaos) pick(rng *rand.Rand) *Node {
	for {
		c.mu.Lock()
		n := c.nodes[[]string{"n1", "n2", "n3", "agent1", "agent2"}[rng.IntN(5)]]
		c.mu.Unlock()
		if n != nil {
			return n
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// injectFault causes one fault, and undoes it.
func (c *orderChaos) injectFault() {
	ids := []string{"n1", "n2", "n3", "agent1", "agent2"}
	one, other := ids[c.rng.IntN(5)], ids[c.rng.IntN(5)]
	if c.rng.IntN(3) == 0 {
		for _, id := range ids {
			if c.nodes[id].router.leading.Load() != nil {
				one = id
			}
		}
	}
	duration := time.Duration(c.rng.IntN(4000)) * time.Millisecond
	if c.rng.IntN(8) == 0 {
		duration += 11 * time.Second // long enough for the cluster to give up the node
	}
	switch c.rng.IntN(7) {
	case 0, 1:
		c.tally("isolations")
		c.net.Isolate(c.addr(one))
		time.Sleep(duration)
		c.net.Heal()
	case 2:
		c.tally("cuts")
		c.net.Cut(c.addr(one), c.addr(other))
		time.Sleep(duration)
		c.net.Heal()
	case 3, 4:
		c.tally("crashes")
		c.crash(one)
		if c.rng.IntN(2) == 0 {
			time.Sleep(duration)
		}
		c.boot(one, rand.New(rand.NewPCG(c.rng.Uint64(), 0)))
	case 5:
		c.tally("transfers")
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		_, _ = c.pick(c.rng).Transfer(ctx, "")
		cancel()
	case 6:
		c.tally("snapshots")
		c.net.Isolate(c.addr(other))
		time.Sleep(duration)
		for _, id := range ids[:3] {
			_ = c.nodes[id].server.raft.Snapshot().Error()
		}
		c.net.Heal()
	}
}

// giveOrders has one user give orders until ctx ends.
func (c *orderChaos) giveOrders(ctx context.Context, rng *rand.Rand, who string) {
	for i := 0; ctx.Err() == nil; i++ {
		time.Sleep(time.Duration(rng.IntN(1000)) * time.Millisecond)
		c.give(rng, fmt.Sprintf("%s-%d", who, i))
	}
}

// give gives one random order, and follows it.
func (c *orderChaos) give(rng *rand.Rand, who string) {
	n := c.pick(rng)
	r := api.OrderRequest{Action: "freeze", Attached: rng.IntN(2) == 0, TimeoutMS: int64(rng.IntN(4)) * 1500}
	if r.TimeoutMS == 0 {
		r.TimeoutMS = -1
	}
	for _, id := range []string{"n1", "n2", "n3", "agent1", "agent2"} {
		if rng.IntN(3) == 0 {
			r.Nodes = append(r.Nodes, id)
		}
	}
	r.All = len(r.Nodes) == 0
	ctx, cancel := context.WithTimeout(context.Background(), time.Duration(1+rng.IntN(12))*time.Second)
	defer cancel()
	if rng.IntN(4) == 0 {
		_, res, err := n.Acquire(ctx, schema.Acquire{Owner: who, Locks: []string{who}}, func(schema.Event) {})
		if err == nil && res.Code == schema.Granted {
			r.Fence, r.ReleaseLock = uint64(res.Fence), true
		}
	}
	id, err := n.OpenOrder(ctx, r, who)
	if err != nil {
		c.tally("orders refused")
		c.releaseLock(rng, who)
		return
	}
	c.tally("orders")
	o := api.OrderInfo{}
	for err == nil && o.State != "frozen" && o.State != "closed" {
		o, err = n.FollowOrder(ctx, id, o.State)
	}
	c.tally("orders " + o.State)
	time.Sleep(time.Duration(rng.IntN(3000)) * time.Millisecond)
	switch {
	case r.Attached:
		n.AbandonOrder(id) // if n has died, the table ends the order
	case rng.IntN(2) == 0:
		_, _ = c.pick(rng).Thaw(ctx, api.ThawRequest{ID: id}, who)
	}
}

// releaseLock releases the lock of an order after OpenOrder has failed. If only the answer was
// lost, the order is open, and the release ends it too.
func (c *orderChaos) releaseLock(rng *rand.Rand, who string) {
	for {
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		_, err := c.pick(rng).Submit(ctx, schema.Release{Owner: who, Locks: []string{who}})
		cancel()
		if err == nil {
			return
		}
	}
}

// settle waits until the cluster is idle, and then checks everything.
func (c *orderChaos) settle() {
	time.Sleep(15 * time.Second) // until dead nodes are given up
	// Only detached orders without a timeout may still be open.
	leader := c.leader()
	open, err := leader.Orders(context.Background(), false)
	if err != nil {
		c.t.Fatal(err)
	}
	for _, o := range open {
		if o.Attached || o.TimeoutMS != -1 || o.State != "frozen" {
			c.t.Errorf("this order should have ended: %+v", o)
		}
	}
	if _, err := leader.Thaw(context.Background(), api.ThawRequest{All: true}, "the end"); err != nil {
		c.t.Error(err)
	}
	time.Sleep(2 * time.Second)
	leader.server.replica.WithMachine(func(m *fsm.Machine) {
		if err := m.Check(); err != nil {
			c.t.Error(err)
		}
		if open, _ := m.Orders(); len(open) > 0 {
			c.t.Errorf("after the thaw, this order is still open: %+v", *open[0])
		}
		if n := m.Counts(); n.Holds != 0 {
			c.t.Errorf("got %d holds at the end, want none", n.Holds)
		}
	})
	for id, n := range c.nodes {
		if !n.orders.None() {
			c.t.Errorf("%s still has a part in an order", id)
		}
	}
	c.check()
}

// check compares what the executors did with what the table says.
func (c *orderChaos) check() {
	c.mu.Lock()
	defer c.mu.Unlock()
	prepared := make(map[schema.OrderID]map[string]time.Time)
	for _, x := range c.all {
		for _, f := range x.freezes() {
			id := schema.OrderID(f.task.Order)
			if prepared[id] == nil {
				prepared[id] = make(map[string]time.Time)
			}
			prepared[id][x.name] = f.prepared
		}
	}
	for _, x := range c.all {
		seen := make(map[uint64]bool)
		for _, f := range x.freezes() {
			if seen[f.task.Order] {
				c.t.Errorf("%s has prepared order %d twice", x.name, f.task.Order)
			}
			seen[f.task.Order] = true
			if !f.frozen.IsZero() {
				c.counts["freezes"]++
				c.checkFreeze(x.name, f, prepared[schema.OrderID(f.task.Order)])
			}
		}
	}
	for id, s := range c.history {
		if s.last.State != schema.OrderClosed {
			c.t.Errorf("order %d is %v, want closed", id, s.last.State)
			continue
		}
		c.counts["ended: "+s.last.Reason.String()]++
	}
}

func (c *orderChaos) checkFreeze(node string, f fakeFreeze, prepared map[string]time.Time) {
	s := c.history[schema.OrderID(f.task.Order)]
	fail := func(format string, args ...any) {
		c.t.Errorf("order %d at %s: %s; frozen %v, thawed %v (%s); %+v", f.task.Order, node, fmt.Sprintf(format, args...), f.frozen, f.thawed, f.cause, s.at)
	}
	allReady, ok := s.at[schema.EventOrderFreezing]
	if !ok || f.frozen.Before(allReady) {
		fail("it froze before all nodes were ready")
	}
	for _, p := range s.last.Parts {
		if at, ok := prepared[p.Name]; !ok || at.After(f.frozen) {
			fail("it froze before %s was prepared", p.Name)
		}
	}
	if f.thawed.IsZero() {
		fail("it never thawed")
		return
	}
	ended := s.at[schema.EventOrderEnded]
	if f.thawed.After(ended) && f.thawed.Sub(ended) > chaosGrace+chaosSlack {
		fail("it was still frozen %v after the end of the order", f.thawed.Sub(ended))
	}
	if at, ok := s.at[schema.EventOrderFrozen]; ok && f.frozen.After(at) {
		fail("it froze after the order was reported as frozen")
	}
	part := s.last.Parts[slices.IndexFunc(s.last.Parts, func(p *schema.OrderPart) bool { return p.Name == node })]
	if f.thawed.Before(ended) {
		switch {
		case f.cause == "deadline" && f.thawed.Sub(f.frozen) >= f.task.Timeout:
		case f.cause == "died":
		case part.Cause == schema.ThawQuorum || part.Cause == schema.ThawGone:
			c.counts["thawed disconnected"]++
		default:
			fail("it thawed %v before the end of the order, with cause %v", ended.Sub(f.thawed), part.Cause)
		}
	}
}

// TestSimulatedOrderChaos has users give orders while nodes crash, networks split and leaders
// change. These rules must hold: No node freezes before all are ready. No node stays frozen for
// longer than the grace after the end of its order. A node thaws before its order ends only if it
// reaches its own deadline, dies, or is disconnected. Every order is closed in the end.
func TestSimulatedOrderChaos(t *testing.T) {
	for _, seed := range chaosSeeds(t) {
		bubble(t, func(t *testing.T) {
			c := newOrderChaos(t, seed)
			defer c.close()
			ctx, cancel := context.WithCancel(context.Background())
			var users sync.WaitGroup
			for i := range 4 {
				rng := rand.New(rand.NewPCG(seed, 1000+uint64(i)))
				users.Go(func() { c.giveOrders(ctx, rng, fmt.Sprint("p", i)) })
			}
			for end := time.Now().Add(time.Duration(rounds(90)) * time.Second); time.Now().Before(end); {
				time.Sleep(time.Duration(c.rng.IntN(4000)) * time.Millisecond)
				c.injectFault()
			}
			cancel()
			users.Wait()
			c.settle()
			t.Logf("seed %d: %v", seed, c.counts)
			if c.counts["orders frozen"] < 3 || c.counts["freezes"] < 10 {
				t.Errorf("too few orders were carried out for a useful test: %v", c.counts)
			}
		})
		if t.Failed() {
			t.Logf("seed %d", seed)
			return
		}
	}
}

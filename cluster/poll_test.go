package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/polls"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/pidprobe"
)

// aliasRemote is the real Remote, except that it looks up host names in the map alias. These
// names lead to a loopback address where a pidstatd of the test listens.
type aliasRemote struct {
	Remote
	alias map[string]netip.Addr
}

func (r aliasRemote) Lookup(_ context.Context, host string) ([]netip.Addr, error) {
	if a, ok := r.alias[host]; ok {
		return []netip.Addr{a}, nil
	}
	return nil, errors.New("no such host")
}

// TestPidstatdReportsDeathsWithoutANode uses processes of a host that runs an old pidstatd, but
// no node. It kills a holder and a waiter, and a second holder lives on.
func TestPidstatdReportsDeathsWithoutANode(t *testing.T) {
	testenv.Slow(t)
	conn, err := pidprobe.Listen(t.Context(), "127.0.0.2", 0)
	must(t, err)
	server, err := pidprobe.NewServer(conn, pidprobe.ServerConfig{Name: "far.example"})
	must(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var serving sync.WaitGroup
	serving.Go(func() { must(t, server.Serve(ctx)) })
	defer serving.Wait()
	defer cancel()

	port := server.Addr().Port
	at := netip.MustParseAddr("127.0.0.2")
	f := newFarm(t, 1, func(c *Config) {
		c.PidstatPort = port
		c.Remote = func() (Remote, error) {
			p, err := polls.NewPidstats(uint16(port), true)
			return aliasRemote{p, map[string]netip.Addr{"far.example": at}}, err
		}
	})
	n := f.nodes[0]

	var cmds []interface{ Kill() error }
	var procs []schema.Process
	for range 3 {
		cmd, p := sleeper(t)
		// IPC::Locker sends no start time and no boot id with a process. lockersh sends both.
		// After this loop, procs[1] gets both, so that it looks like a process of lockersh.
		p.Host, p.Start, p.Boot = "far.example", 0, ""
		cmds, procs = append(cmds, cmd.Process), append(procs, p)
	}
	procs[1].Start, procs[1].Boot = 7, "4a1d9b60-0000-4000-8000-000000000000/"+ident.HostNamespace
	lock := func(owner, name string, p schema.Process) *simWaiter {
		t.Helper()
		w := &simWaiter{owner: owner, node: n, told: make(chan struct{})}
		res := n.mustAcquire(t, schema.Acquire{Owner: owner, Locks: []string{name}, Block: true, Process: p, Autounlock: p.PID != 0}, w.notify)
		if res.Code != schema.Granted && res.Code != schema.Queued {
			t.Fatalf("got %+v, want granted or queued", res)
		}
		return w
	}
	lock("dies", "a", procs[0])
	lock("holds", "b", schema.Process{})
	lock("dies in the queue", "b", procs[1])
	lock("lives", "c", procs[2])
	next := lock("next", "a", schema.Process{})
	asked := func() uint64 { return server.Stats().Asked }
	must(t, waitUntil("questions about living processes", func() bool { return asked() >= 3 }))
	for _, l := range []string{"a", "c"} {
		if h := (tableOf{t, n}).Holder(l); h == "" || h == "next" {
			t.Fatalf("%s is held by %q, want its first owner", l, h)
		}
	}
	for _, c := range cmds[:2] {
		must(t, c.Kill())
	}
	next.fence(ctx, t)
	must(t, waitUntil("the end of the dead waiter", func() bool { return tableOf{t, n}.QueueLen("b") == 0 }))
	before := asked()
	must(t, waitUntil("more questions", func() bool { return asked() > before+1 }))
	must(t, waitUntil("the record of a host whose pidstatd answers", func() bool {
		table, _ := n.Table(ctx, false)
		r := table.Hosts.Find(procs[2].Origin())
		return r != nil && r.State == schema.HostPolled
	}))
	if h := (tableOf{t, n}).Holder("c"); h != "lives" {
		t.Fatalf("lock c is held by %q, want the owner lives", h)
	}
}

// fakeRemote is the Remote of a simulation. It answers at once, and only if the process is
// dead.
type fakeRemote struct {
	mu      sync.Mutex
	asks    []pidQuestion
	dead    map[int32]bool
	answers chan pidQuestion
	closed  bool
}

type pidQuestion struct {
	at  netip.Addr
	pid int32
	t   time.Time
}

// Lookup knows the hosts h0 to h255.
func (*fakeRemote) OnAnswer(func(netip.Addr, int32)) {}

func (e *fakeRemote) Lookup(_ context.Context, host string) ([]netip.Addr, error) {
	var i byte
	if _, err := fmt.Sscanf(host, "h%d", &i); err != nil {
		return nil, err
	}
	return []netip.Addr{netip.AddrFrom4([4]byte{10, 0, 0, i})}, nil
}

func (e *fakeRemote) Ask(_ context.Context, at netip.Addr, pid int32) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.closed {
		return net.ErrClosed
	}
	q := pidQuestion{at, pid, time.Now()}
	e.asks = append(e.asks, q)
	if e.dead[pid] {
		e.answers <- q
	}
	return nil
}

func (e *fakeRemote) Receive(ctx context.Context) (netip.Addr, int32, error) {
	select {
	case q := <-e.answers:
		return q.at, q.pid, nil
	case <-ctx.Done():
		return netip.Addr{}, 0, ctx.Err()
	}
}

func (e *fakeRemote) Close() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.closed = true
	return nil
}

func (e *fakeRemote) kill(pid int32) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.dead[pid] = true
}

// since returns the questions that were asked later than the given time.
func (e *fakeRemote) since(from time.Time) (list []pidQuestion) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, q := range e.asks {
		if q.t.After(from) {
			list = append(list, q)
		}
	}
	return list
}

// TestSimulatedPollRateIsBounded counts the questions that the leader asks. If there are few
// processes, it asks about each once a second. If there are many, it asks about them in turn,
// 100 a second in all. Nodes that do not lead ask nothing.
func TestSimulatedPollRateIsBounded(t *testing.T) {
	testenv.Slow(t)
	bubble(t, func(t *testing.T) {
		s := newSim(t, 0)
		remotes := make(map[string][]*fakeRemote)
		none := newFakeProcesses()
		var mu sync.Mutex
		s.configure = func(c *Config) {
			c.Host, c.PidstatPort = c.Name, 0
			c.Processes = func(dead func(pidprobe.Process), _ func(error)) (Processes, error) { return none.watcher(dead), nil }
			c.Remote = func() (Remote, error) {
				mu.Lock()
				defer mu.Unlock()
				e := &fakeRemote{dead: make(map[int32]bool), answers: make(chan pidQuestion, 1000)}
				remotes[c.Name] = append(remotes[c.Name], e)
				return e, nil
			}
		}
		last := func(n *Node) *fakeRemote {
			mu.Lock()
			defer mu.Unlock()
			if l := remotes[n.Name()]; len(l) > 0 {
				return l[len(l)-1]
			}
			t.Fatalf("%s has opened no Remote", n.Name())
			return nil
		}
		s.grow(3)
		defer s.close()
		leader := s.leader()
		hold := func(i int, p schema.Process) schema.Fence {
			t.Helper()
			res := leader.mustAcquire(t, schema.Acquire{Owner: fmt.Sprint("o", i), Locks: []string{fmt.Sprint("l", i)}, Process: p, Autounlock: true}, func(schema.Event) {})
			if res.Code != schema.Granted {
				t.Fatalf("got %+v, want granted", res)
			}
			return res.Fence
		}
		far := func(i int) schema.Process { return schema.Process{Host: fmt.Sprint("h", i%200), PID: int32(i + 1)} }
		for i := range 5 {
			hold(i, far(i))
		}
		// The leader must not ask about these processes. The first two run on hosts of members. The
		// third has the boot id of the leader's own host, and the fourth runs in a container. The
		// host name h250 appears with two boot ids, so it is not certain which host is meant. The
		// last host has no address.
		for i, p := range []schema.Process{
			{Host: "n2", PID: 9001},
			{Host: "n3.example", PID: 9002},
			{Host: "h9", PID: 9003, Boot: leader.liveness.Place().Boot},
			{Host: "h9", PID: 9004, Boot: "b/4026532000"},
			{Host: "h250", PID: 9005, Boot: "b1"},
			{Host: "h250", PID: 9006, Boot: "b2"},
			{Host: "nowhere", PID: 9007},
		} {
			hold(9000+i, p)
		}
		time.Sleep(pollGrace + 5*time.Second)

		count := func(from time.Time, e *fakeRemote) map[int32]int {
			t.Helper()
			per := make(map[int32]int)
			var before time.Time
			for _, q := range e.since(from) {
				per[q.pid]++
				if q.pid > 9000 {
					t.Errorf("asked about process %d, want no such question", q.pid)
				}
				if !before.IsZero() && q.t.Sub(before) < polls.Gap {
					t.Errorf("%v between two questions, want at least %v", q.t.Sub(before), polls.Gap)
				}
				before = q.t
			}
			return per
		}
		from := time.Now()
		time.Sleep(20 * time.Second)
		few := count(from, last(leader))
		for pid := int32(1); pid <= 5; pid++ {
			if n := few[pid]; n < 16 || n > 20 {
				t.Errorf("few processes: got %d questions about process %d in 20 s, want 16 to 20", n, pid)
			}
		}

		const many = 500
		for i := 5; i < many; i++ {
			hold(i, far(i))
		}
		time.Sleep(10 * time.Second)
		from = time.Now()
		time.Sleep(50 * time.Second)
		per, total := count(from, last(leader)), 0
		for i := range many {
			n := per[int32(i+1)]
			total += n
			if n < 8 || n > 11 {
				t.Errorf("many processes: got %d questions about process %d in 50 s, want 8 to 11", n, i+1)
			}
		}
		t.Logf("%d questions in 50 s", total)
		if total > 5000 || total < 4900 {
			t.Errorf("got %d questions in 50 s, want 4900 to 5000", total)
		}

		// A node is cut off. From then on the leader asks about the processes that the node
		// watched.
		var cut *Node
		for _, n := range s.nodes {
			if n != leader {
				cut = n
			}
		}
		hold(9500, schema.Process{Host: cut.Name(), PID: 9500})
		if p := leader.router.leading.Load().polls.Load(); p.Processes() != many+4 {
			t.Errorf("got %d processes in the list, want %d", p.Processes(), many+4)
		}
		s.net.Isolate(cut.Name() + ":1")
		time.Sleep(polls.ScanEvery + 10*time.Second)
		if p := leader.router.leading.Load().polls.Load(); p.Processes() < many+5 {
			t.Errorf("with a node cut off: got %d processes in the list, want at least %d", p.Processes(), many+5)
		}
		s.net.Heal()
		time.Sleep(10 * time.Second)

		// A process dies.
		last(leader).kill(7)
		time.Sleep(many*polls.Gap + time.Second)
		if h := (tableOf{t, leader}).Holder("l6"); h != "" {
			t.Errorf("the dead process's lock is held by %q, want nobody", h)
		}
		if h := (tableOf{t, leader}).Holder("l7"); h == "" {
			t.Error("the lock of a living process is free")
		}

		// When the leader changes, the new one asks, and the old one stops.
		old := last(leader)
		s.net.Isolate(leader.Name() + ":1")
		time.Sleep(10 * time.Second)
		from = time.Now()
		oldLeader := leader
		for _, n := range s.nodes {
			if n != oldLeader && n.router.leading.Load() != nil {
				leader = n
			}
		}
		if leader == oldLeader {
			t.Fatal("no new leader")
		}
		time.Sleep(10 * time.Second)
		if n := len(old.since(from)); n != 0 || !old.closed {
			t.Errorf("the old leader: got %d questions, closed %v; want 0, true", n, old.closed)
		}
		if n := len(last(leader).since(from)); n < 900 || n > 1000 {
			t.Errorf("the new leader: got %d questions in 10 s, want 900 to 1000", n)
		}
		s.net.Heal()
		// Release all locks: there is nothing left to ask about.
		table, err := leader.Table(t.Context(), false)
		must(t, err)
		for _, h := range table.Holds {
			_, err := leader.Submit(t.Context(), schema.Release{Fence: h.Fence})
			must(t, err)
		}
		time.Sleep(time.Second)
		p := leader.router.leading.Load().polls.Load()
		if !p.Empty() {
			t.Error("the list of processes is not empty")
		}
	})
}

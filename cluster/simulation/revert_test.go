package simulation

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/test/pipenet"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// A revert takes the locks of running jobs, which the judge of the main search forbids. So these runs have a smaller
// judge: no two jobs work under one lock, and the fences of each lock rise.

// revertFarm has the servers s1, s2, ... and any agents.
type revertFarm struct {
	t       *testing.T
	net     *pipenet.Net
	servers []cluster.Server
	disks   map[string]*raftstore.Stores
	nodes   map[string]*cluster.Node

	mu      sync.Mutex
	workers map[string]string // by lock
	fences  map[string]schema.Fence
}

func inRevertFarm(t *testing.T, servers int, agents []string, run func(*testing.T, *revertFarm)) {
	nodetest.Bubble(t, func(t *testing.T) {
		f := &revertFarm{
			t: t, net: pipenet.New(), disks: map[string]*raftstore.Stores{}, nodes: map[string]*cluster.Node{},
			workers: map[string]string{}, fences: map[string]schema.Fence{},
		}
		for i := range servers {
			name := fmt.Sprint("s", i+1)
			f.servers, f.disks[name] = append(f.servers, cluster.Server{ID: name, Addr: peerPort(name)}), nodetest.NewStores(name)
		}
		defer func() {
			for name := range f.nodes {
				f.kill(name)
			}
		}()
		for _, s := range f.servers {
			f.start(s.ID)
		}
		for _, name := range agents {
			f.start(name)
		}
		for name := range f.nodes {
			f.awaitReady(name)
		}
		run(t, f)
	})
}

func (f *revertFarm) start(name string) {
	cfg := cluster.Config{
		Name: name, Version: "test", Agent: f.disks[name] == nil, Servers: f.servers, BootstrapExpect: len(f.servers), Stores: f.disks[name],
		Dial: f.net.Dialer(peerPort(name)), PidstatPort: -1, Logger: testLogger(name),
	}
	var err error
	if !cfg.Agent {
		cfg.PeerListener, err = f.net.Listen(peerPort(name))
		nodetest.Must(f.t, err)
	}
	f.nodes[name], err = cluster.Open(context.Background(), cfg)
	nodetest.Must(f.t, err)
}

func (f *revertFarm) kill(name string) {
	f.net.Kill(peerPort(name))
	_ = f.nodes[name].Close(context.Background()) // its ports are closed already
	delete(f.nodes, name)
}

func (f *revertFarm) awaitReady(name string) {
	f.within(time.Minute, name+" is ready", func() bool { return f.nodes[name].Ready(context.Background()) == nil })
}

func (f *revertFarm) within(limit time.Duration, what string, ok func() bool) {
	f.t.Helper()
	testwait.Pace{Limit: limit, Every: 50 * time.Millisecond}.Until(f.t, what, ok)
}

// copyDisk stops s1 for a moment.
func (f *revertFarm) copyDisk() *raftstore.Stores {
	f.kill("s1")
	defer f.start("s1")
	return f.presentDisk()
}

// presentDisk returns a copy of the disk of s1. These runs are too short for a snapshot.
func (f *revertFarm) presentDisk() *raftstore.Stores {
	from, to := f.disks["s1"], nodetest.NewStores("s1")
	last, err := from.Log.LastIndex()
	nodetest.Must(f.t, err)
	for i := range last {
		entry := new(raft.Log)
		nodetest.Must(f.t, from.Log.GetLog(i+1, entry))
		nodetest.Must(f.t, to.Log.StoreLog(entry))
	}
	term, err := from.Stable.GetUint64([]byte("CurrentTerm"))
	nodetest.Must(f.t, err)
	nodetest.Must(f.t, to.Stable.SetUint64([]byte("CurrentTerm"), term))
	return to
}

// crash ends s1 as SIGKILL does. With kill alone, s1 could still record that its agents have gone.
func (f *revertFarm) crash() {
	disk := f.presentDisk()
	f.kill("s1")
	f.disks["s1"] = disk
}

// stop ends s1 as SIGTERM does.
func (f *revertFarm) stop() {
	nodetest.Must(f.t, f.nodes["s1"].Close(context.Background()))
	delete(f.nodes, "s1")
}

func (f *revertFarm) revert(disk *raftstore.Stores) {
	f.kill("s1")
	f.disks["s1"] = disk
	f.start("s1")
}

// warnsOfRevert reports whether the status of s1 is unhealthy for that reason.
func (f *revertFarm) warnsOfRevert() bool {
	status, _ := f.nodes["s1"].Report(context.Background(), false)
	return slices.ContainsFunc(status.Problems, func(p api.Problem) bool {
		return p.Check == "settle" && p.Severity == api.Warning && strings.Contains(p.Text, "back in time")
	})
}

// ask returns the answer to a request, and its later events.
func (f *revertFarm) ask(node string, a schema.Acquire) (schema.Result, <-chan schema.Event) {
	f.t.Helper()
	events := make(chan schema.Event, 4)
	_, res, err := f.nodes[node].Acquire(context.Background(), a, func(e schema.Event) { events <- e })
	nodetest.Must(f.t, err)
	return res, events
}

func (f *revertFarm) try(node, lock string) schema.Result {
	f.t.Helper()
	res, _ := f.ask(node, schema.Acquire{Owner: node, Locks: []string{lock}})
	return res
}

// runJobs runs one job after the other. A job that hears of a loss needs some seconds to stop.
func (f *revertFarm) runJobs(ctx context.Context, n *cluster.Node, rng *rand.Rand) {
	for i := 0; ctxtime.Sleep(ctx, time.Duration(100+rng.IntN(900))*time.Millisecond) == nil; i++ {
		lock, owner := pickOne(rng, []string{"a", "b"}), fmt.Sprint(n.Name(), "/", i)
		events := make(chan schema.Event, 4)
		// The limit stands for the watch of a process: it ends the holds that a revert brings back.
		a := schema.Acquire{Owner: owner, Locks: []string{lock}, Block: true, Limit: 30_000}
		claim, res, err := n.Acquire(ctx, a, func(e schema.Event) { events <- e })
		if err == nil && res.Code == schema.Queued {
			select {
			case e := <-events:
				if e.Kind == schema.EventGranted {
					res.Code, res.Fence = schema.Granted, e.Fence
				}
			case <-ctx.Done():
			}
		}
		if err != nil || res.Code != schema.Granted {
			continue
		}
		f.beginWork(lock, owner, res.Fence)
		select {
		case <-events:
			time.Sleep(10 * time.Second)
		case <-time.After(time.Duration(1+rng.IntN(8)) * time.Second):
		}
		f.endWork(lock)
		claim.Cancel()
	}
}

func (f *revertFarm) beginWork(lock, owner string, fence schema.Fence) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if other := f.workers[lock]; other != "" {
		f.t.Errorf("%s has got %s while %s works", owner, lock, other)
	}
	if fence <= f.fences[lock] {
		f.t.Errorf("%s has got %s with fence %d, after fence %d", owner, lock, fence, f.fences[lock])
	}
	f.workers[lock], f.fences[lock] = owner, fence
}

func (f *revertFarm) endWork(lock string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.workers, lock)
}

// work starts jobs on all agents. They end before the returned function does.
func (f *revertFarm) work(seed uint64) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var jobs sync.WaitGroup
	for i, name := range revertAgents {
		n := f.nodes[name]
		jobs.Go(func() { f.runJobs(ctx, n, rand.New(rand.NewPCG(seed, uint64(1+i)))) })
	}
	return func() { cancel(); jobs.Wait() }
}

func (f *revertFarm) awaitGrant(limit time.Duration) {
	f.t.Helper()
	last := func() schema.Fence {
		f.mu.Lock()
		defer f.mu.Unlock()
		return max(f.fences["a"], f.fences["b"])
	}
	before := last()
	f.within(limit, "another job starts", func() bool { return last() > before })
}

var revertAgents = []string{"w1", "w2", "w3"}

func TestRevertedServerGrantsNothingTwice(t *testing.T) {
	for seed := range uint64(4) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			inRevertFarm(t, 1, revertAgents, func(t *testing.T, f *revertFarm) {
				rng := rand.New(rand.NewPCG(seed, 0))
				pause := func(most int) { time.Sleep(time.Duration(rng.IntN(most*1000)) * time.Millisecond) }
				disk := f.copyDisk() // its locks are free; the next copy has old holds and waiters
				defer f.work(seed)()
				for range 2 {
					for range rng.IntN(3) { // the agents then know a later term than the copy
						pause(5)
						f.kill("s1")
						f.start("s1")
					}
					f.awaitReady("s1")
					f.awaitGrant(time.Minute)
					time.Sleep(20 * time.Second) // even a resting agent hears of that grant
					pause(10)
					if f.warnsOfRevert() {
						t.Fatal("the table settles after a restart")
					}
					f.revert(disk)
					f.within(10*time.Second, "the status warns", f.warnsOfRevert)
					f.awaitGrant(70 * time.Second)
					pause(10)
					disk = f.copyDisk()
				}
			})
		})
	}
}

// The witness has had no lock itself, and new grants have passed its fence when it connects.
func TestLateAgentStillShowsARevert(t *testing.T) {
	inRevertFarm(t, 1, []string{"w1"}, func(t *testing.T, f *revertFarm) {
		disk := f.copyDisk()
		f.awaitReady("s1")
		old := f.try("s1", "db")
		time.Sleep(20 * time.Second)
		f.net.Isolate(peerPort("w1"))
		f.revert(disk)
		f.awaitReady("s1")
		f.try("s1", "other")
		f.try("s1", "third")
		f.net.Heal()
		f.within(20*time.Second, "the status warns", f.warnsOfRevert)
		f.awaitReady("w1")
		if res := f.try("w1", "db"); res.Owner != schema.OwnerSettling {
			t.Errorf("got %+v, want a table that settles", res)
		}
		f.within(70*time.Second, "the warning goes", func() bool { return !f.warnsOfRevert() })
		if res := f.try("w1", "db"); res.Code != schema.Granted || res.Fence <= old.Fence {
			t.Errorf("got %+v, want a fence above %d", res, old.Fence)
		}
	})
}

// Without a lost grant, the server would take the incarnation of the new agent.
func TestForgottenAgentShowsARevert(t *testing.T) {
	inRevertFarm(t, 1, nil, func(t *testing.T, f *revertFarm) {
		disk := f.copyDisk()
		f.start("w1")
		f.awaitReady("w1")
		time.Sleep(time.Second)
		f.revert(disk)
		f.within(10*time.Second, "the status warns", f.warnsOfRevert)
		f.within(70*time.Second, "the warning goes", func() bool { return !f.warnsOfRevert() })
		if res := f.try("w1", "db"); res.Code != schema.Granted {
			t.Errorf("got %+v, want a grant", res)
		}
	})
}

func TestOrdinaryFaultsAreNoRevert(t *testing.T) {
	inRevertFarm(t, 3, revertAgents, func(t *testing.T, f *revertFarm) {
		defer f.work(1)()
		_, res, err := f.nodes["w1"].Attach(context.Background(), "liar", 1<<30, func(schema.Event) {})
		if err != nil || res.Code != schema.NotHeld {
			t.Fatalf("a renewal with a wrong fence: got %+v, %v", res, err)
		}
		for _, s := range f.servers { // each one lags behind the agents, and one of them leads when it is cut off
			f.net.Isolate(s.Addr)
			time.Sleep(8 * time.Second)
			f.net.Heal()
			f.kill(s.ID)
			time.Sleep(3 * time.Second)
			f.start(s.ID)
			f.net.Kill(peerPort("w1"))
			f.awaitGrant(45 * time.Second)
		}
		table, err := f.nodes["w2"].Table(context.Background(), false)
		nodetest.Must(t, err)
		f.mu.Lock()
		defer f.mu.Unlock()
		if table.Settled != 0 || max(f.fences["a"], f.fences["b"]) > 1<<20 {
			t.Errorf("the table has settled: its fences are %v", f.fences)
		}
	})
}

func TestQueueKeepsItsOrderInARestartOfTheOnlyServer(t *testing.T) {
	for _, c := range []struct {
		name    string
		end     func(*revertFarm)
		returns bool
	}{
		{"a crash", (*revertFarm).crash, true},
		{"an orderly stop", (*revertFarm).stop, true},
		{"the first waiter does not return", (*revertFarm).crash, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			inRevertFarm(t, 1, []string{"w1", "w2"}, func(t *testing.T, f *revertFarm) {
				take := func(node, owner string, slots uint32) <-chan schema.Event {
					a := schema.Acquire{Owner: owner, Locks: []string{"gpu"}, Block: true, Mode: schema.Slots, Slots: 4}
					a.Terms = &schema.Terms{Take: slots}
					_, events := f.ask(node, a)
					return events
				}
				take("w1", "first", 1)
				take("w2", "large", 4)
				small := take("w1", "small", 1)
				c.end(f)
				f.net.Isolate(peerPort("w2"))
				f.start("s1")
				f.awaitReady("s1")
				f.awaitReady("w1")
				if res := f.try("w1", "other"); res.Code != schema.Granted {
					t.Errorf("a lock without waiters: got %+v, want a grant", res)
				}
				if c.returns {
					f.net.Heal()
				}
				time.Sleep(8 * time.Second)
				if passed := len(small) > 0; passed == c.returns {
					t.Errorf("the small job has passed the large one: %v", passed)
				}
			})
		})
	}
}

// A stop closes the connections one after the other. If the server took that for the end of its agents, the waiters of
// the first ones would lose their places.
func TestStoppingServerConcludesNothingAboutItsAgents(t *testing.T) {
	var agents []string
	for i := range 200 {
		agents = append(agents, fmt.Sprint("w", i))
	}
	inRevertFarm(t, 1, agents, func(t *testing.T, f *revertFarm) {
		for range 10 {
			for _, name := range agents {
				f.awaitReady(name)
			}
			time.Sleep(2 * time.Second)
			before, err := f.disks["s1"].Log.LastIndex()
			nodetest.Must(t, err)
			f.stop()
			after, err := f.disks["s1"].Log.LastIndex()
			nodetest.Must(t, err)
			if after != before {
				t.Errorf("the server has written %d entries while it stopped", after-before)
			}
			f.start("s1")
		}
	})
}

package cluster

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// tappedAgent is an agent on a host of its own, with a record of all its connections.
type tappedAgent struct {
	*Node
	processes *fakeProcesses
	dials     atomic.Int64

	mu      sync.Mutex
	streams []*bytes.Buffer // the frames that count has not seen yet
}

type tappedConn struct {
	net.Conn
	agent   *tappedAgent
	in, out bytes.Buffer
	greeted bool // the first byte, which is no frame, has been written
}

func (c *tappedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.agent.mu.Lock()
	defer c.agent.mu.Unlock()
	c.in.Write(b[:n])
	return n, err
}

func (c *tappedConn) Write(b []byte) (int, error) {
	c.agent.mu.Lock()
	if c.greeted {
		c.out.Write(b)
	}
	c.greeted = true
	c.agent.mu.Unlock()
	return c.Conn.Write(b)
}

func (s *sim) startTapped(i int) *tappedAgent {
	a := &tappedAgent{processes: newFakeProcesses()}
	others := s.configure
	defer func() { s.configure = others }()
	s.configure = func(cfg *Config) {
		simAgent(cfg)
		cfg.Host, cfg.SimulatedBoot = cfg.Name, fmt.Sprintf("%08x-0000-4000-8000-000000000000/4026531836", i)
		cfg.Processes = func(dead func(pidprobe.Process), _ func(error)) (Processes, error) {
			return a.processes.watcher(dead), nil
		}
		dial := cfg.Dial
		cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			a.dials.Add(1)
			conn, err := dial(ctx, addr)
			if err != nil {
				return nil, err
			}
			c := &tappedConn{Conn: conn, agent: a}
			a.mu.Lock()
			defer a.mu.Unlock()
			a.streams = append(a.streams, &c.in, &c.out)
			return c, nil
		}
	}
	a.Node = s.start(fmt.Sprint("a", i))
	return a
}

// traffic counts frames in both directions.
type traffic struct{ messages, bytes, questions, proposals int }

// count adds the frames since its last call to sum.
func (a *tappedAgent) count(sum *traffic) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, stream := range a.streams {
		sum.bytes += stream.Len()
		for r := bufio.NewReader(stream); ; sum.messages++ {
			kind, _, err := transport.ReadFrame(r, nil, peerwire.MaxFrame)
			if err != nil {
				break
			}
			switch kind {
			case peerwire.FrameAsk:
				sum.questions++
			case peerwire.FramePropose:
				sum.proposals++
			}
		}
	}
}

// request is that of a process on the agent's host.
func (a *tappedAgent) request(pid int32, lock string) schema.Acquire {
	return schema.Acquire{
		Owner: fmt.Sprint(a.Name(), "_", pid), Locks: []string{lock}, Block: true, Autounlock: true,
		Process: schema.Process{Host: a.Name(), Boot: a.cfg.SimulatedBoot, PID: pid, Start: 1},
	}
}

func (s *sim) mustAcquire(n *Node, a schema.Acquire, want schema.Code, notify func(schema.Event)) {
	s.t.Helper()
	_, res, err := n.Acquire(s.t.Context(), a, notify)
	if err != nil || res.Code != want {
		s.t.Fatalf("%s asks for %v: got %+v, %v; want %v", a.Owner, a.Locks, res, err, want)
	}
}

// crashServer ends a server without a hand-over.
func (s *sim) crashServer(n *Node) {
	s.net.Kill(s.addr(n.Name()))
	s.net.Isolate(s.addr(n.Name()))
	_ = n.Close(s.t.Context())
	s.net.Reconnect(s.addr(n.Name()))
	delete(s.nodes, n.Name())
}

// electionTraffic returns what three agents exchange with the servers around a change of the leader. Each
// has so many holds, and a tenth as many waiters.
func electionTraffic(t *testing.T, holds int32, elect func(*sim)) (sum traffic) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		s.leader()
		agents := []*tappedAgent{s.startTapped(1), s.startTapped(2), s.startTapped(3)}
		time.Sleep(2 * time.Second)
		for _, a := range agents {
			for i := range holds {
				lock := fmt.Sprint(a.Name(), "/", i)
				s.mustAcquire(a.Node, a.request(1+i, lock), schema.Granted, func(schema.Event) {})
				if i%10 == 0 {
					s.mustAcquire(a.Node, a.request(1+holds+i, lock), schema.Queued, func(schema.Event) {})
				}
			}
		}
		time.Sleep(2 * time.Second)
		for _, a := range agents {
			a.count(new(traffic))
		}
		old, end := s.leader(), time.After(10*time.Second)
		elect(s)
		<-end
		if s.leader() == old {
			t.Fatal("the leader is still the same")
		}
		for _, a := range agents {
			a.count(&sum)
		}
	})
	return sum
}

func TestAnElectionCostsTheSameWithTenTimesTheHolds(t *testing.T) {
	for name, elect := range map[string]func(*sim){
		"the leader dies": func(s *sim) { s.crashServer(s.leader()) },
		"a restarted server takes over": func(s *sim) {
			n := s.nodes["n1"]
			if n == s.leader() {
				n = s.nodes["n2"]
			}
			s.crashServer(n)
			s.start(n.Name())
			time.Sleep(5 * time.Second)
			if _, err := s.leader().Transfer(s.t.Context(), n.Name()); err != nil {
				s.t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			few, many := electionTraffic(t, 20, elect), electionTraffic(t, 200, elect)
			t.Logf("with 60 holds: %+v; with 600: %+v", few, many)
			if few.questions+many.questions > 0 {
				t.Error("agents that have missed nothing ask questions")
			}
			// The number of pings and of votes varies a little.
			if many.messages > few.messages*5/4 || many.bytes > few.bytes*5/4 {
				t.Error("the cost grows with the holds")
			}
		})
	}
}

func TestOnlyAnAgentThatHasMissedEventsCompares(t *testing.T) {
	for _, leaderDies := range []bool{true, false} {
		t.Run(fmt.Sprint("leader dies=", leaderDies), func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s := newSim(t, 3)
				defer s.close()
				old, deaf, other := s.leader(), s.startTapped(1), s.startTapped(2)
				var granted atomic.Bool
				s.mustAcquire(other.Node, other.request(1, "wanted"), schema.Granted, func(schema.Event) {})
				s.mustAcquire(other.Node, other.request(2, "kept"), schema.Granted, func(schema.Event) {})
				s.mustAcquire(deaf.Node, schema.Acquire{Owner: "waiter", Locks: []string{"wanted"}, Block: true}, schema.Queued,
					func(e schema.Event) { granted.Store(e.Kind == schema.EventGranted) })
				time.Sleep(2 * time.Second)
				other.count(new(traffic))

				s.net.CutOneWay(s.addr(old.Name()), s.addr(deaf.Name()))
				s.mustAcquire(old, deaf.request(3, "unheard"), schema.Granted, func(schema.Event) {})
				if _, err := other.Submit(t.Context(), schema.Release{Owner: "a2_1", Locks: []string{"wanted"}}); err != nil {
					t.Fatal(err)
				}
				time.Sleep(100 * time.Millisecond)
				if granted.Load() {
					t.Fatal("the grant has come through the cut")
				}
				if leaderDies {
					s.crashServer(old)
				} else {
					time.Sleep(peerwire.PingTimeout + time.Second)
					s.net.Heal()
				}
				time.Sleep(5 * time.Second)

				var sum traffic
				other.count(&sum)
				if watched := deaf.processes.watched(); !granted.Load() || len(watched) != 1 || sum.questions > 0 {
					t.Errorf("granted: %v; watched: %v; the other agent has asked %d questions; want the grant, one process and no question",
						granted.Load(), watched, sum.questions)
				}
			})
		})
	}
}

func TestTheMarksOfAnotherLogCauseAComparison(t *testing.T) {
	for name, tt := range map[string]struct {
		cluster string
		mark    peerwire.Mark
		want    bool
	}{
		"the same log":    {"a", peerwire.Mark{Index: 12, Last: 10, Node: 1, LastOfNode: 10}, false},
		"another cluster": {"b", peerwire.Mark{Index: 12, Node: 1}, true},
		"a shorter log":   {"a", peerwire.Mark{Index: 9, Node: 1}, true},
	} {
		c := cursor{cluster: "a", owned: 10, claims: 10}
		if owned, claims := c.advance(tt.cluster, tt.mark, 1); owned != tt.want || claims != tt.want {
			t.Errorf("%s: got %v and %v, want %v", name, owned, claims, tt.want)
		}
	}
}

// laggingLog takes 200 ms for each write, once slow is set.
type laggingLog struct {
	raft.LogStore
	slow *atomic.Bool
}

func (l laggingLog) StoreLogs(logs []*raft.Log) error {
	if l.slow.Load() {
		time.Sleep(200 * time.Millisecond)
	}
	return l.LogStore.StoreLogs(logs)
}

func TestACommandIsNotRepeatedWhileANewLeaderBegins(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 0)
		defer s.close()
		var slow atomic.Bool
		s.configure = func(cfg *Config) { cfg.Stores.Log = laggingLog{cfg.Stores.Log, &slow} }
		s.grow(3)
		old, a := s.leader(), s.startTapped(1)
		time.Sleep(2 * time.Second)
		a.count(new(traffic))
		slow.Store(true)
		s.net.Kill(s.addr(old.Name()))
		s.net.Isolate(s.addr(old.Name()))
		s.mustAcquire(a.Node, schema.Acquire{Owner: "me", Locks: []string{"a"}}, schema.Granted, func(schema.Event) {})
		var sum traffic
		a.count(&sum)
		// One copy may go to the old leader, and one may reach the new one in the moment of its election.
		if sum.proposals > 3 {
			t.Errorf("the request was sent %d times", sum.proposals)
		}
	})
}

func TestAgentsLeaveADeadLeaderAloneDuringTheElection(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		old := s.leader()
		a := s.startTapped(1)
		time.Sleep(2 * time.Second)
		s.mustAcquire(a.Node, a.request(1, "before"), schema.Granted, func(schema.Event) {})
		time.Sleep(2 * time.Second)
		before, soon := a.dials.Load(), time.After(time.Second/2)
		s.net.Kill(s.addr(old.Name()))
		<-soon
		if n := a.dials.Load() - before; n > 1 {
			t.Errorf("the agent has dialled %d times in half a second", n)
		}
		s.crashServer(old)
		s.mustAcquire(a.Node, a.request(2, "after"), schema.Granted, func(schema.Event) {})
		s.start(old.Name())
		time.Sleep(2 * time.Second) // twice the longest pause between two dials
		if up, all := a.router.reachable(); up != all {
			t.Errorf("after the server's restart, the agent has %d of %d servers", up, all)
		}
	})
}

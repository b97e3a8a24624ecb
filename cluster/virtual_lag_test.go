package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
)

// lagSim has three servers and an agent. Pings and heartbeats always pass, but entries and snapshots can be held up.
type lagSim struct {
	*sim
	delays           sync.Map // by the address of the receiver
	lead, far, other *Node
	locks            int
}

const forEver = time.Duration(-1)

type lagConn struct {
	net.Conn
	sim     *lagSim
	to      string
	blocked bool
}

func (c *lagConn) Write(b []byte) (int, error) {
	// These are names of fields in Raft's messages.
	hasLog := bytes.Contains(b, []byte("AppendedAt")) || bytes.Contains(b, []byte("SnapshotVersion"))
	if delay, ok := c.sim.delays.Load(c.to); ok && hasLog {
		c.blocked = c.blocked || delay == forEver
		time.Sleep(delay.(time.Duration))
	}
	if c.blocked {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func inLagSim(t *testing.T, f func(*testing.T, *lagSim)) {
	bubble(t, func(t *testing.T) {
		s := &lagSim{sim: newSim(t, 0)}
		defer s.close()
		s.configure = func(c *Config) {
			dial := c.Dial
			c.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				conn, err := dial(ctx, addr)
				if err != nil {
					return nil, err
				}
				return &lagConn{Conn: conn, sim: s, to: addr}, nil
			}
		}
		s.grow(3)
		s.lead = s.leader()
		for _, n := range s.nodes {
			if n != s.lead {
				s.far, s.other = n, s.far
			}
		}
		s.configure = simAgent
		s.start("a")
		time.Sleep(3 * time.Second)
		s.wantPasses(len(s.nodes), "at the start")
		f(t, s)
	})
}

func (s *lagSim) delay(n *Node, d time.Duration) { s.delays.Store(s.addr(n.Name()), d) }

func (s *lagSim) grant() error {
	ctx, cancel := context.WithTimeout(s.t.Context(), 8*time.Second)
	defer cancel()
	s.locks++
	_, _, err := s.nodes["a"].Acquire(ctx, schema.Acquire{Owner: "ann", Locks: []string{fmt.Sprint(s.locks)}}, func(schema.Event) {})
	return err
}

// starve lets the server far miss an entry for long enough.
func (s *lagSim) starve() {
	s.delay(s.far, forEver)
	nodetest.Must(s.t, s.grant())
	time.Sleep(health.MaxLag + noteGrowthEvery)
}

// passes counts the nodes at which lockctl status says "Healthy.".
func (s *lagSim) passes() (n int) {
	for _, node := range s.nodes {
		status, err := node.Report(s.t.Context(), false)
		nodetest.Must(s.t, err)
		if !hasWarning(status) {
			n++
		}
	}
	return n
}

func hasWarning(s api.Status) bool {
	return slices.ContainsFunc(s.Problems, func(p api.Problem) bool { return p.Severity != api.Notice })
}

// check returns the status that lockctl status --check gets from a node.
func (s *lagSim) check(n *Node) (status api.Status) {
	server, w := NewHTTPServer(n, n.log), httptest.NewRecorder()
	defer server.Close()
	server.Handler.ServeHTTP(w, httptest.NewRequest("GET", "http://127.0.0.1/v1/status?confirm=1", nil))
	err := json.Unmarshal(w.Body.Bytes(), &status)
	if err != nil || status.Name != n.Name() {
		s.t.Errorf("%s answers %s: %v", n.Name(), w.Body, err)
	}
	return status
}

func (s *lagSim) wantPasses(want int, when string) {
	s.t.Helper()
	if got := s.passes(); got != want {
		s.t.Errorf("%s: %d nodes are healthy, want %d", when, got, want)
	}
}

func TestSimulatedHealthyClusterSurvivesTheLossOfAnyServer(t *testing.T) {
	for name, event := range map[string]func(*lagSim){
		"nothing": func(*lagSim) {},
		"election": func(s *lagSim) {
			_, err := s.lead.Transfer(s.t.Context(), "")
			nodetest.Must(s.t, err)
		},
	} {
		for victim := range 3 {
			t.Run(fmt.Sprint(name, victim), func(t *testing.T) {
				inLagSim(t, func(t *testing.T, s *lagSim) {
					s.starve()
					event(s)
					// The server is lost as soon as any node is healthy.
					for round := 0; s.passes() == 0; round++ {
						switch round {
						case 4:
							s.delays.Clear()
						case 60:
							t.Fatal("the warning outlasts its cause")
						}
						time.Sleep(time.Second / 2)
					}
					s.crashServer([]*Node{s.lead, s.far, s.other}[victim])
					nodetest.Must(t, s.grant())
				})
			})
		}
	}
}

func TestSimulatedCheckSeesAFaultAtOnceInAnIdleCluster(t *testing.T) {
	inLagSim(t, func(t *testing.T, s *lagSim) {
		for _, n := range []*Node{s.lead, s.far, s.other, s.nodes["a"]} {
			if status := s.check(n); hasWarning(status) {
				t.Errorf("without a fault, %s finds %+v", n.Name(), status.Problems)
			}
			s.delay(s.far, forEver)
			status := s.check(n)
			if !hasWarning(status) || !strings.Contains(fmt.Sprint(status.Problems), s.far.Name()+" has not caught up") {
				t.Errorf("with the fault, %s finds %+v", n.Name(), status.Problems)
			}
			s.delays.Clear()
			time.Sleep(6 * time.Second)
		}
	})
}

// An operator runs the check before the stop of a server, so it must pass only if each voter can write.
func TestSimulatedCheckSeesEachDiskThatHangs(t *testing.T) {
	for _, servers := range []int{1, 3} {
		for _, ofLeader := range []bool{true, false}[:min(servers, 2)] {
			for _, asked := range []string{"server", "agent"} {
				t.Run(fmt.Sprintf("%d servers, of the leader %v, asking an %s", servers, ofLeader, asked), func(t *testing.T) {
					besideHungDisk(t, servers, ofLeader, func(s *lagSim, hung *Node) {
						status := s.check(map[string]*Node{"server": s.lead, "agent": s.nodes["a"]}[asked])
						if !hasWarning(status) || !strings.Contains(fmt.Sprint(status.Problems), "server "+hung.Name()+" has not") {
							s.t.Errorf("the disk of %s hangs, and the check finds %+v", hung.Name(), status.Problems)
						}
					})
				})
			}
		}
	}
}

func TestSimulatedGuardsCountNoLeaderWhoseDiskHangs(t *testing.T) {
	besideHungDisk(t, 3, true, func(s *lagSim, _ *Node) {
		ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Second)
		defer cancel()
		_, err := s.lead.Remove(ctx, s.other.Name(), false)
		if !errors.As(err, new(Refusal)) || !strings.Contains(err.Error(), "has not written a test entry") {
			s.t.Errorf("got %v, want a refusal", err)
		}
	})
}

// besideHungDisk runs f in an idle, healthy cluster in which the next write of one server will hang.
func besideHungDisk(t *testing.T, servers int, ofLeader bool, f func(s *lagSim, hung *Node)) {
	bubble(t, func(t *testing.T) {
		s := &lagSim{sim: newSim(t, 0)}
		defer s.close()
		s.configure = func(c *Config) { c.Stores.Log = &faultyLog{LogStore: c.Stores.Log} }
		s.grow(servers)
		s.lead = s.leader()
		for _, n := range s.nodes {
			if n != s.lead {
				s.other = n
			}
		}
		s.configure = simAgent
		s.start("a")
		time.Sleep(3 * time.Second)
		if status := s.check(s.lead); hasWarning(status) {
			t.Fatalf("without a fault, the check finds %+v", status.Problems)
		}
		hung, hang := map[bool]*Node{true: s.lead, false: s.other}[ofLeader], make(chan struct{})
		defer close(hang)
		s.disks[hung.Name()].Log.(*faultyLog).set(nil, hang)
		f(s, hung)
	})
}

func TestSimulatedCheckFollowsATransfer(t *testing.T) {
	inLagSim(t, func(t *testing.T, s *lagSim) {
		s.delay(s.far, 2*time.Second)
		var transfer sync.WaitGroup
		defer transfer.Wait()
		transfer.Go(func() {
			time.Sleep(time.Second / 2)
			s.delays.Clear()
			_, err := s.lead.Transfer(t.Context(), s.other.Name())
			if err != nil {
				t.Error(err)
			}
		})
		if status := s.check(s.nodes["a"]); hasWarning(status) {
			t.Errorf("the check finds %+v", status.Problems)
		}
		time.Sleep(3 * time.Second)
	})
}

func TestSimulatedChecksShareTheirEntries(t *testing.T) {
	inLagSim(t, func(t *testing.T, s *lagSim) {
		before := s.lead.server.raft.LastIndex()
		var checks sync.WaitGroup
		for range 20 {
			checks.Go(func() { s.check(s.lead) })
			time.Sleep(10 * time.Millisecond)
		}
		checks.Wait()
		if n := s.lead.server.raft.LastIndex() - before; n > 4 {
			t.Errorf("20 checks have written %d entries", n)
		}
	})
}

func TestSimulatedFullLeaderWaitsForNoServerThatLags(t *testing.T) {
	inLagSim(t, func(t *testing.T, s *lagSim) {
		s.starve()
		s.other.server.diskWatch.Space.Set(0, true)
		time.Sleep(3 * time.Second)
		s.lead.server.diskWatch.Space.Set(0, true)
		s.lead.server.HandOver()
		time.Sleep(10 * time.Millisecond)
		nodetest.Must(t, s.lead.server.raft.Barrier(0).Error()) // Raft refuses every entry during a transfer
	})
}

func TestSimulatedLeaderThatCommitsNothingIsNotHealthy(t *testing.T) {
	inLagSim(t, func(t *testing.T, s *lagSim) {
		s.delay(s.far, forEver)
		s.delay(s.other, forEver)
		if s.grant() == nil {
			t.Fatal("the entry has reached a follower")
		}
		s.wantPasses(0, "without commits")
		s.delays.Clear()
		time.Sleep(5 * time.Second)
	})
}

func TestSimulatedBusyFollowerRaisesNoAlarm(t *testing.T) {
	inLagSim(t, func(t *testing.T, s *lagSim) {
		s.delay(s.far, 2*time.Second)
		for range 50 {
			nodetest.Must(t, s.grant())
			s.wantPasses(len(s.nodes), "while a follower always lacks entries")
			time.Sleep(time.Second / 4)
		}
		if status := s.check(s.other); hasWarning(status) {
			t.Errorf("the check finds %+v", status.Problems)
		}
		s.delays.Clear()
		time.Sleep(2 * time.Second)
	})
}

func TestSimulatedStatusShowsTheLagDuringASnapshot(t *testing.T) {
	inLagSim(t, func(t *testing.T, s *lagSim) {
		s.starve()
		for range 3 {
			nodetest.Must(t, s.grant())
		}
		must(t, s.lead.server.TakeSnapshot(1))
		time.Sleep(6 * time.Second)
		for _, n := range s.nodes {
			p := finding(t, n, s.far.Name()+" has not caught up")
			if p.Severity != api.Warning || !strings.Contains(p.Text, "entries, gets a snapshot") {
				t.Errorf("%s reports %+v", n.Name(), p)
			}
		}
		s.delays.Clear()
		time.Sleep(12 * time.Second)
		s.wantPasses(len(s.nodes), "after the snapshot")
	})
}

func TestSimulatedGuardsCountOnlyServersThatGetEntries(t *testing.T) {
	inLagSim(t, func(t *testing.T, s *lagSim) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		s.delay(s.far, forEver) // it lacks no entry yet
		_, ofOther := s.other.Remove(ctx, s.other.Name(), false)
		_, ofLeader := s.lead.Remove(ctx, s.lead.Name(), false)
		_, transfer := s.nodes["a"].Transfer(ctx, s.far.Name())
		for i, err := range []error{ofOther, ofLeader, transfer} {
			if !errors.As(err, new(Refusal)) || !strings.Contains(err.Error(), "has not caught up") {
				t.Errorf("command %d: got %v, want a refusal", i, err)
			}
		}
		_, err := s.lead.Remove(ctx, s.far.Name(), false)
		nodetest.Must(t, err)
		nodetest.Must(t, s.grant())
	})
}

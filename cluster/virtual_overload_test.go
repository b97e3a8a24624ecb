package cluster

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/pace"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/clienthost"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/holdtime"
	"github.com/lockerd/lockerd/transport"
)

// narrowLog limits what a server can do, since computing takes no virtual time.
type narrowLog struct{ raft.LogStore }

func (l narrowLog) StoreLogs(entries []*raft.Log) error {
	for _, e := range entries {
		time.Sleep(time.Duration(len(e.Data)) * 600 * time.Millisecond / (schema.MaxEntry - schema.MaxCommand))
	}
	return l.LogStore.StoreLogs(entries)
}

// overloadJob is a real client at an agent. Its servers need no lookup, because the resolver cannot serve two bubbles.
type overloadJob struct {
	*locker.Locker
	dials atomic.Int32
}

func (s *sim) newOverloadJob(agent, name string, o locker.Options) *overloadJob {
	j, boot := new(overloadJob), time.Now().Add(-time.Hour)
	o.Hosts, o.Locks, o.User, o.HoldLimit = []string{"/agent.sock", "192.0.2.1:1"}, []string{name}, name, locker.NoLimit
	o.KeepOnClose = true // this turns autounlock off: the process exists only for the client
	o.Simulated = &clienthost.Process{
		Host: agent, PID: 1000, Clock: func() time.Duration { return time.Since(boot) }, Ended: func(int) bool { return false },
		Dial: func(ctx context.Context, server string) (net.Conn, error) {
			j.dials.Add(1)
			return s.net.Dial(ctx, name, simPort(map[string]string{"/agent.sock": agent, "192.0.2.1:1": "n1"}[server]))
		},
	}
	var deadline time.Duration
	o.Hooks.Renewed = func(end time.Duration) {
		if deadline != 0 && time.Since(boot) > deadline {
			s.t.Errorf("%s has paused for %v", name, time.Since(boot)-deadline)
		}
		deadline = end - holdtime.Terms{Failover: o.Failover}.Margin()
	}
	var err error
	j.Locker, err = locker.New(o)
	if err != nil {
		s.t.Fatal(err)
	}
	return j
}

// TestSimulatedOverloadOnlyDelaysNewRequests gives the leader work for longer than every timeout of nodes and clients.
func TestSimulatedOverloadOnlyDelaysNewRequests(t *testing.T) {
	const agents, burst, failover = 4, pace.WindowSize + 200, 10 * time.Second
	bubble(t, func(t *testing.T) {
		s := newSim(t, 0)
		defer s.close()
		s.serveClients()
		serve := s.configure
		s.configure = func(c *Config) { serve(c); c.Stores.Log = narrowLog{c.Stores.Log} }
		s.grow(3)
		lead := s.leader()
		s.configure = func(c *Config) { serve(c); simAgent(c) }
		lock := func(j *overloadJob) {
			err := j.Lock(t.Context())
			if err != nil {
				t.Error(err)
			}
		}
		var hosts []*Node
		var jobs []*overloadJob
		for i := range agents {
			hosts = append(hosts, s.start(fmt.Sprint("a", i)))
			time.Sleep(time.Second)
			jobs = append(jobs, s.newOverloadJob(hosts[i].Name(), fmt.Sprint("running", i), locker.Options{Failover: failover}))
			lock(jobs[i])
		}

		began, term, lost := time.Now(), lead.server.raft.CurrentTerm(), lead.server.peers.Lost()
		var asking sync.WaitGroup
		var fences [agents][burst]schema.Fence
		for k := range burst {
			for i, host := range hosts {
				asking.Go(func() {
					a := schema.Acquire{Owner: "cron", Locks: []string{fmt.Sprintf("%d-%01000d", i, k)}}
					_, res, err := host.Acquire(t.Context(), a, func(schema.Event) {})
					if err != nil || res.Code != schema.Granted {
						t.Errorf("request %d of host %d: got %v and %v", k, i, res.Code, err)
					}
					fences[i][k] = res.Fence
				})
			}
			synctest.Wait()
		}
		for i, host := range hosts {
			j := s.newOverloadJob(host.Name(), fmt.Sprint("last", i), locker.Options{Failover: failover, Try: i%2 == 0, ConnectPatience: 5 * time.Second})
			jobs = append(jobs, j)
			asking.Go(func() { lock(j) })
		}
		err := jobs[0].Unlock(t.Context())
		if took := time.Since(began); err != nil || took > 2*time.Second {
			t.Errorf("a release has ended with %v after %v", err, took)
		}
		asking.Wait()
		if took := time.Since(began); took < 2*failover {
			t.Errorf("the burst has taken only %v, so it proves nothing", took)
		}
		time.Sleep(failover)

		if lead.server.raft.CurrentTerm() != term || lead.server.peers.Lost() != lost {
			t.Errorf("there were %d elections, and %d nodes were disconnected", lead.server.raft.CurrentTerm()-term, lead.server.peers.Lost()-lost)
		}
		for i := range fences {
			if !slices.IsSorted(fences[i][:]) {
				t.Errorf("the requests of host %d have changed their order", i)
			}
		}
		for i, j := range jobs {
			if j.dials.Load() != 1 {
				t.Errorf("job %d has made %d connections, want 1", i, j.dials.Load())
			}
			err := j.Close()
			if err != nil {
				t.Error(err)
			}
		}
	})
}

// formatAsks counts the questions for the format among the frames that an agent writes.
type formatAsks struct {
	net.Conn
	n *atomic.Int32
}

func (c formatAsks) Write(b []byte) (int, error) {
	for r := bufio.NewReader(bytes.NewReader(b)); ; {
		kind, payload, err := transport.ReadFrame(r, nil, len(b))
		if err != nil {
			return c.Conn.Write(b)
		}
		if kind == peerwire.FrameAsk && payload[len(payload)-1] == peerwire.AskFormat {
			c.n.Add(1)
		}
	}
}

func TestSimulatedCommandsShareOneQuestionAfterAConnect(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 1)
		defer s.close()
		s.leader()
		var asks atomic.Int32
		s.configure = func(c *Config) {
			simAgent(c)
			dial := c.Dial
			c.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				time.Sleep(time.Second)
				conn, err := dial(ctx, addr)
				return formatAsks{conn, &asks}, err
			}
		}
		agent := s.start("a")
		var jobs sync.WaitGroup
		for range 100 {
			jobs.Go(func() {
				_, _ = agent.Submit(t.Context(), schema.Renew{Owner: "job", Fence: 1, Pin: schema.Pin{Turn: 1}})
			})
		}
		jobs.Wait()
		if asks.Load() != 1 {
			t.Errorf("100 renewals have caused %d questions, want 1", asks.Load())
		}
	})
}

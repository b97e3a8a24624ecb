package cluster

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/life"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/uplink"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// lateAgent delays its greeting and its pings, one delay for each. After the last, it hangs.
type lateAgent struct {
	uplink.Owner
	name   string
	ctx    context.Context
	delays []time.Duration
	hangs  chan struct{}
}

func (*lateAgent) Idle() bool { return false }

func (a *lateAgent) Hello() peerwire.Hello {
	a.PingState()
	return peerwire.Hello{Protocol: peerwire.Version, ID: a.name, Name: a.name, Agent: true, Format: schema.LatestFormat}
}

func (a *lateAgent) PingState() (schema.Incarnation, byte) {
	if len(a.delays) == 0 {
		life.Signal(a.hangs)
		<-a.ctx.Done()
		return 0, 0
	}
	_ = ctxtime.Sleep(a.ctx, a.delays[0])
	a.delays = a.delays[1:]
	return 0, 0
}

// watchingAgent is a lateAgent that watches the processes of one boot.
type watchingAgent struct {
	*lateAgent
	place liveness.Place
}

func (a watchingAgent) Hello() peerwire.Hello {
	h := a.lateAgent.Hello()
	h.Place = a.place
	return h
}

func TestSilentAgentVouchesForNobody(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const failover = 8 * time.Second
		s := newSim(t, 1)
		defer s.close()
		lead := s.leader()
		s.configure = simAgent
		node := s.start("a")
		// The agent vouches again after its first silence.
		delays := slices.Concat(make([]time.Duration, 8), []time.Duration{time.Second, 0, 9 * time.Second}, make([]time.Duration, 15))
		a := &lateAgent{Owner: nodeForLinks{node}, name: "late", ctx: t.Context(), delays: delays, hangs: make(chan struct{}, 1)}
		job := schema.Process{Host: "192.0.2.7", Boot: "boot/1", PID: 7}
		owner := watchingAgent{a, liveness.Place{Hosts: []string{job.Host}, Boot: job.Boot}}
		go uplink.New(owner, node.router.rest, node.log, "n1", s.addr("n1")).Run(t.Context())
		time.Sleep(2 * time.Second)
		stopped := schema.Acquire{Owner: "old", Locks: []string{"db"}, Process: job, Autounlock: true}
		stopped.Failover = schema.Millis(failover.Milliseconds())
		s.mustAcquire(lead, stopped, schema.Granted, func(schema.Event) {})
		isOverdue := func() (overdue bool) {
			lead.server.replica.View(func(m *fsm.Machine) { overdue = m.Hold(1).Contact > schema.ContactLate })
			return overdue
		}
		<-a.hangs
		time.Sleep(failover)
		if isOverdue() {
			t.Error("the job of a live agent has not got its failover time")
		}
		time.Sleep(peerwire.MaxSilence + time.Second)
		if connected := lead.server.peers.ByID("late") != nil; !isOverdue() || !connected {
			t.Errorf("the hold is overdue: %v, and the agent is connected: %v; want both", isOverdue(), connected)
		}
	})
}

package cluster

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cluster/internal/life"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/sockstate"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// lateAgent delays its greeting and its pings, one delay for each. After the last, it hangs.
type lateAgent struct {
	linkOwner
	name   string
	ctx    context.Context
	delays []time.Duration
	hangs  chan struct{}
}

func (*lateAgent) idle() bool { return false }

func (a *lateAgent) hello() peerwire.Hello {
	a.pingState()
	return peerwire.Hello{Protocol: peerwire.Version, ID: a.name, Name: a.name, Agent: true, Format: schema.LatestFormat}
}

func (a *lateAgent) pingState() (schema.Incarnation, byte) {
	if len(a.delays) == 0 {
		life.Signal(a.hangs)
		<-a.ctx.Done()
		return 0, 0
	}
	_ = ctxtime.Sleep(a.ctx, a.delays[0])
	a.delays = a.delays[1:]
	return 0, 0
}

func TestOnlyABusyAgentOnALiveHostGetsMoreTime(t *testing.T) {
	busy := []time.Duration{0, 0, time.Second, 0, 2 * pingTimeout}
	punctual, long := make([]time.Duration, 2), make([]time.Duration, 2*busyFor/pingInterval)
	for name, c := range map[string]struct {
		delays   []time.Duration
		others   int // further agents, each with one late ping
		vanishes bool
		lasts    time.Duration // from the last ping
	}{
		"stopped":               {delays: punctual, lasts: peerSilence},
		"busy":                  {delays: busy, lasts: busySilence},
		"busy at its start":     {delays: []time.Duration{time.Second, 0}, lasts: busySilence},
		"busy, then gone":       {delays: busy, vanishes: true, lasts: peerSilence + pingInterval},
		"busy only long ago":    {delays: slices.Concat(busy, long), lasts: peerSilence},
		"a few others are busy": {delays: punctual, others: minRush - 1, lasts: peerSilence},
		"in a rush":             {delays: punctual, others: minRush, lasts: busySilence},
		"gone in a rush":        {delays: punctual, others: minRush, vanishes: true, lasts: peerSilence + pingInterval},
		"long after a rush":     {delays: long, others: minRush, lasts: peerSilence},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s := newSim(t, 1)
				defer s.close()
				peers := s.leader().server.peers
				s.configure = simAgent
				own, other := s.start("a"), s.start("b")
				connect := func(node *Node, name string, delays ...time.Duration) *lateAgent {
					l := node.spareLink("n1", s.addr("n1"))
					a := &lateAgent{linkOwner: l.owner, name: name, ctx: t.Context(), delays: delays, hangs: make(chan struct{}, 1)}
					l.owner = a
					go func() { _ = l.connect(t.Context()) }()
					return a
				}
				for i := range c.others {
					connect(other, fmt.Sprint("other", i), 0, 0, time.Second)
				}
				a := connect(own, "late", c.delays...)
				select {
				case <-a.hangs:
				case <-time.After(2 * time.Minute):
					t.Fatal("the connection has ended while the agent was busy")
				}
				p := peers.byID("late")
				if p == nil {
					t.Fatal("the server has dropped the busy agent")
				}
				if c.vanishes {
					s.net.Isolate(s.addr("a"))
				}
				<-p.gone
				if lasted := time.Since(p.hostNode().Heard); lasted != c.lasts {
					t.Errorf("the connection has outlasted the last ping by %v, want %v", lasted, c.lasts)
				}
			})
		})
	}
}

func TestBusyReaderDoesNotBlameTheOtherNode(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	there, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer there.Close()
	here, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer here.Close()
	readLate := func(when string, event int16, want error) {
		t.Helper()
		testwait.Until(t, when, func() bool { ready, _ := sockstate.Poll(here, event); return ready })
		_ = here.SetReadDeadline(time.Unix(1, 0))
		_, err := bufio.NewReader(patientReader{conn: here}).ReadByte()
		if !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", when, err, want)
		}
	}
	readLate("silence", unix.POLLOUT, os.ErrDeadlineExceeded)
	_, _ = io.WriteString(there, "x")
	readLate("an unread message", unix.POLLIN, nil)
	_, _ = io.WriteString(there, "x")
	there.Close()
	readLate("the last message of a node that has given up", unix.POLLRDHUP, os.ErrDeadlineExceeded)
}

// watchingAgent is a lateAgent that watches the processes of one boot.
type watchingAgent struct {
	*lateAgent
	place liveness.Place
}

func (a watchingAgent) hello() peerwire.Hello {
	h := a.lateAgent.hello()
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
		l := s.start("a").spareLink("n1", s.addr("n1"))
		// The agent vouches again after its first silence.
		delays := slices.Concat(make([]time.Duration, 8), []time.Duration{time.Second, 0, 9 * time.Second}, make([]time.Duration, 15))
		a := &lateAgent{linkOwner: l.owner, name: "late", ctx: t.Context(), delays: delays, hangs: make(chan struct{}, 1)}
		job := schema.Process{Host: "192.0.2.7", Boot: "boot/1", PID: 7}
		l.owner = watchingAgent{a, liveness.Place{Hosts: []string{job.Host}, Boot: job.Boot}}
		go func() { _ = l.connect(t.Context()) }()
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
		time.Sleep(peerSilence + time.Second)
		if connected := lead.server.peers.byID("late") != nil; !isOverdue() || !connected {
			t.Errorf("the hold is overdue: %v, and the agent is connected: %v; want both", isOverdue(), connected)
		}
	})
}

package peers

import (
	"context"
	"fmt"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/cluster/internal/life"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/pidwatch"
	"github.com/lockerd/lockerd/cluster/internal/uplink"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/test/pipenet"
)

func TestBusyAgentGetsEverySecondPongAndAllThatMatter(t *testing.T) {
	var s pongs
	now := time.Now()
	for i, ping := range []struct {
		after time.Duration
		inc   uint64
		flags byte
		want  bool
	}{
		{0, 1, 0, true},
		{peerwire.PingInterval, 1, 0, false},
		{peerwire.PingInterval, 1, 0, true},
		{peerwire.PingInterval, 2, 0, true},     // a new incarnation needs its mark
		{time.Millisecond, 2, 0, true},          // the agent wants something
		{2 * peerwire.PingInterval, 2, 0, true}, // it has waited long enough
		{peerwire.PingInterval, 2, peerwire.PingRests, true},
		{peerwire.PingInterval, 2, peerwire.PingRests, true},
		{peerwire.PingInterval, 2, 0, true},
		{peerwire.PingInterval, 2, 0, false},
	} {
		now = now.Add(ping.after)
		if got := s.due(now, ping.inc, ping.flags); got != ping.want {
			t.Errorf("ping %d: answered is %v, want %v", i, got, ping.want)
		}
	}
}

// server is an Owner that admits every node, and does not lead.
type server struct{}

func (server) Admit(net.Conn, peerwire.Hello) peerwire.Welcome { return peerwire.Welcome{} }
func (server) MayPropose(*Peer, schema.Command) error          { return nil }
func (server) Asked(*Peer, uint64, byte, []byte)               {}
func (server) OwnReport() health.Report                        { return health.Report{} }
func (server) KnownLeader() peerwire.Leader                    { return peerwire.Leader{} }
func (server) WatchSource() pidwatch.Source                    { return nil }

func (server) Propose(_ schema.Proposal, _ []byte, done func(schema.Result, error)) {
	done(schema.Result{}, nodetest.ErrFake)
}

// agent delays its greeting and its pings, one delay for each. After the last, it hangs.
type agent struct {
	net    *pipenet.Net
	name   string
	ctx    context.Context
	delays []time.Duration
	hangs  chan struct{}
}

func (a *agent) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return a.net.Dial(ctx, a.name, addr)
}
func (*agent) HasOtherServer() bool                    { return false }
func (*agent) WatchSource() pidwatch.Source            { return nil }
func (*agent) LinkDown()                               {}
func (*agent) Idle() bool                              { return false }
func (*agent) LinkUp(peerwire.Welcome)                 {}
func (*agent) Refused(peerwire.Welcome)                {}
func (*agent) ServerDied(string)                       {}
func (*agent) Handle(*uplink.Link, byte, []byte) error { return nil }

func (a *agent) Hello() peerwire.Hello {
	a.PingState()
	return peerwire.Hello{ID: a.name, Name: a.name, Agent: true}
}

func (a *agent) PingState() (schema.Incarnation, byte) {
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
	busy := []time.Duration{0, 0, time.Second, 0, 2 * peerwire.PingTimeout}
	punctual, long := make([]time.Duration, 2), make([]time.Duration, 2*busyFor/peerwire.PingInterval)
	for name, c := range map[string]struct {
		delays   []time.Duration
		others   int // further agents, each with one late ping
		vanishes bool
		lasts    time.Duration // from the last ping
	}{
		"stopped":               {delays: punctual, lasts: peerwire.MaxSilence},
		"busy":                  {delays: busy, lasts: busySilence},
		"busy at its start":     {delays: []time.Duration{time.Second, 0}, lasts: busySilence},
		"busy, then gone":       {delays: busy, vanishes: true, lasts: peerwire.MaxSilence + peerwire.PingInterval},
		"busy only long ago":    {delays: slices.Concat(busy, long), lasts: peerwire.MaxSilence},
		"a few others are busy": {delays: punctual, others: minRush - 1, lasts: peerwire.MaxSilence},
		"in a rush":             {delays: punctual, others: minRush, lasts: busySilence},
		"gone in a rush":        {delays: punctual, others: minRush, vanishes: true, lasts: peerwire.MaxSilence + peerwire.PingInterval},
		"long after a rush":     {delays: long, others: minRush, lasts: peerwire.MaxSilence},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network, set := pipenet.New(), NewSet()
				ln, err := network.Listen("server:1")
				nodetest.Must(t, err)
				defer ln.Close()
				go func() {
					for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
						go func() { _ = set.Serve(t.Context(), server{}, conn, hclog.NewNullLogger()) }()
					}
				}()
				connect := func(name string, delays ...time.Duration) *agent {
					a := &agent{net: network, name: name + ":1", ctx: t.Context(), delays: delays, hangs: make(chan struct{}, 1)}
					go uplink.New(a, uplink.NewRest(nil), hclog.NewNullLogger(), "", "server:1").Run(t.Context())
					return a
				}
				for i := range c.others {
					connect(fmt.Sprint("other", i), 0, 0, time.Second)
				}
				a := connect("late", c.delays...)
				select {
				case <-a.hangs:
				case <-time.After(2 * time.Minute):
					t.Fatal("the connection has ended while the agent was busy")
				}
				p := set.ByID("late:1")
				if p == nil {
					t.Fatal("the server has dropped the busy agent")
				}
				if c.vanishes {
					network.Isolate("late:1")
				}
				<-p.gone
				if lasted := time.Since(p.HostNode().Heard); lasted != c.lasts {
					t.Errorf("the connection has outlasted the last ping by %v, want %v", lasted, c.lasts)
				}
			})
		})
	}
}

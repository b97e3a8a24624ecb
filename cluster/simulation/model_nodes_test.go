package simulation

import (
	"context"
	"net"
	"os"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/cluster/internal/simhooks"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// simNode is one run of a host's lockerd.
type simNode struct {
	*cluster.Node
	simhooks.Server // zero for an agent
	gossip          simhooks.Gossip
	access          *access.Control
	dead            chan struct{} // closed when the node is killed
}

func peerPort(host string) string { return host + ":1" }
func simPort(host string) string  { return host + ":clients" }

// openNode starts a node on the kernel k, which follows the past boots.
func (h *fateHost) openNode(k *fateKernel, past []string) *simNode {
	n := &simNode{dead: make(chan struct{})}
	h.locked(func() { h.lastNode = n })
	cfg := cluster.Config{
		Name: h.name, Version: "test", Agent: h.kind == agentHost, Servers: h.peers, BootstrapExpect: len(h.peers), Stores: h.disk,
		Clients: []net.Listener{tieListener{h.listen(simPort(h.name)), h.fates, n}}, Dial: n.dialer(h), HangupGrace: fateGrace, LongWait: h.longWait(),
		Host: h.hostname, SimulatedBoot: k.boot.String(), Processes: k.open, Sync: k.sync, PidstatPort: -1, Logger: testLogger(h.name),
		Access:   h.accessSettings(),
		Executor: fateExecutor{h}, Memory: 256 << 20,
		Simulation: &simhooks.Hooks{
			Machine:     &datadir.Machine{Name: h.hostname, Boot: k.boot.ID(), Cards: h.cards},
			PastBoots:   past,
			WallClock:   func() time.Time { return time.Now().Add(nodetest.ClockError(h.name)) },
			LiveServers: h.liveServers,
			Format:      h.knownFormat(),
			Gossips:     func(g simhooks.Gossip) { n.gossip = g },
			Access: func(a *access.Control) {
				n.access = a
				a.SimulateClients(h.callerAt)
			},
			Opened: func(s simhooks.Server) {
				n.Server = s
				s.Replica.Exclusive(func(*fsm.View) { s.Replica.History = judgedHistory{s.Replica.History, h.fates} })
			},
		},
	}
	if h.kind == serverHost {
		cfg.PeerListener = h.listen(h.peerAddress)
	}
	if h.powerSwitch {
		cfg.PowerOff = cluster.PowerOff{After: h.powerOffAfter(), Run: h.switchOff}
	}
	if h.pidstat {
		cfg.PidstatPort, cfg.Remote = 1752, h.openPidstat
	}
	var err error
	n.Node, err = cluster.Open(context.Background(), cfg)
	nodetest.Must(h.t, err)
	h.tasks.Go(func() { h.gossipDeaths(n) })
	return n
}

// gossipDeaths sends the node's unanswered reports to the leader in datagrams, which need only one direction.
func (h *fateHost) gossipDeaths(n *simNode) {
	for ctxtime.Sleep(h.ctx, 2*time.Second) == nil && !latch(n.dead).isSet() {
		for _, gone := range n.gossip.Deaths() {
			var to *simNode
			h.lag()
			h.locked(func() {
				if leader := h.leader(); leader != nil && leader != h && h.cuts[[2]string{h.name, leader.name}] == 0 {
					to, h.reached["call gossip-of-death"] = leader.node, true
				}
			})
			if to != nil {
				to.gossip.Heard(gone)
			}
		}
	}
}

func (h *fateHost) listen(address string) net.Listener {
	ln, err := h.net.Listen(address)
	nodetest.Must(h.t, err)
	return ln
}

// dialer connects to other nodes until the node is killed.
func (n *simNode) dialer(h *fateHost) func(context.Context, string) (net.Conn, error) {
	dial := h.net.Dialer(h.peerAddress)
	return func(ctx context.Context, address string) (net.Conn, error) {
		if latch(n.dead).isSet() {
			return nil, syscall.ENETDOWN
		}
		c, err := dial(ctx, address)
		if err != nil {
			return nil, err
		}
		return laggingConn{c, h.fates}, nil
	}
}

// laggingConn adds the latency of a round trip to each answer.
type laggingConn struct {
	net.Conn
	fates *fates
}

func (c laggingConn) NetConn() net.Conn { return c.Conn }

func (c laggingConn) Read(b []byte) (int, error) {
	defer c.fates.lag()
	return c.Conn.Read(b)
}

func testLogger(name string) hclog.Logger {
	level := hclog.Off
	if os.Getenv("LOCKERD_TEST_LOG") != "" {
		level = hclog.Debug
	}
	return hclog.New(&hclog.LoggerOptions{Name: name, Level: level, Output: os.Stderr})
}

package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/backup"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/autobackup"
	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/feed"
	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/orders"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/pending"
	"github.com/lockerd/lockerd/cluster/internal/polls"
	"github.com/lockerd/lockerd/cluster/internal/raftnet"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/cluster/internal/replica"
	"github.com/lockerd/lockerd/cluster/internal/successor"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/transport"
)

var (
	// ErrNoLeader is returned when this node has had no connection to a leader for
	// Config.NoLeaderGrace. The request may still take effect once there is a leader.
	ErrNoLeader = errors.New("no leader")

	// ErrJoin was the error of a node that could not reach any of the nodes it was told to
	// join.
	//
	// Deprecated: it is never returned, because a node now keeps trying for as long as it runs.
	ErrJoin = errors.New("no node answers at the addresses to join")

	// ErrRemoved is the error of a server that stopped because it was removed (see [Node.Remove]),
	// or because its cluster must give way to another one after a restore or a recovery.
	ErrRemoved = errors.New("this server was removed from the cluster")

	// ErrDisk is the error of a node that stopped because its disk failed or hung.
	ErrDisk = raftstore.ErrDisk

	// ErrClosed is returned for requests to a node that is stopping.
	ErrClosed = clientport.ErrClosed
)

// Node is one running node of the cluster.
type Node struct {
	cfg      Config
	log      hclog.Logger
	id       string // identifies the node for Raft; stored in the data directory
	boot     string // a random id of this start of the node
	host     string
	addr     string // address of the peer port, as other nodes reach it
	started  time.Time
	identity *datadir.Identity // nil with Config.Stores

	ctx    context.Context
	cancel context.CancelCauseFunc
	opened chan struct{} // closed when Open has set all fields
	done   chan struct{} // closed when the node has failed or is closed

	mu            sync.Mutex
	wg            sync.WaitGroup // counts the goroutines; Add only under mu, and not once stopped is set
	stopped       bool
	closed        chan struct{} // made when Close begins, closed when it ends
	err           error
	retired       bool   // this server has learned that it was removed from the cluster
	bootstrapWait string // why this server has no cluster yet
	links         map[string]*linkRun
	route         pending.Route
	knownLeader   peerwire.Leader
	routeChanged  chan struct{} // closed and replaced when route changes
	endReload     func()        // cancels the work that the latest call of reload has started
	rests         atomic.Bool   // true if this agent may be resting, that is, sending fewer pings: see pings.go
	commandLines  liveness.CommandReader
	heardFormat   atomic.Uint64 // on an agent: the cluster's format as the leader last reported it, or 0
	openQuestions atomic.Int64  // questions to servers that are not answered yet

	// timers are reused by submit. The pool is not global, because a timer made in a simulation
	// uses the simulated clock, and does not work outside that simulation.
	timers  sync.Pool
	pending *pending.Requests
	peers   *peers
	answers map[byte]answerer // functions that answer the questions of other nodes, by method
	orders  *orders.Duties
	events  *feed.Feed
	access  *access.Control
	mux     *transport.Mux
	gossip  *gossip.Gossip
	clients *clientport.Server

	liveness   *liveness.Watch
	backups    autobackup.Schedule
	successors successor.Watch // used only by the goroutine of keepLinks

	// Only servers have the fields in this group; they are nil or zero in an agent.
	replica   *replica.Replica
	raft      *raft.Raft
	entries   raft.LogStore  // Raft's log
	verifying sync.WaitGroup // counts the calls that ask Raft whether this node leads
	trans     *raftnet.Transport
	disk      *raftstore.Disk
	closers   []func() error

	leading       atomic.Pointer[leaderTerm]
	polls         atomic.Pointer[polls.Polls] // set while this node leads
	termsOver     chan struct{}               // closed when this node will not lead again
	applied       chan struct{}               // signalled after each entry, so that the leader rechecks deadlines
	sinceSnapshot atomic.Int64                // bytes written to the log since the last snapshot
	snapshotting  atomic.Bool                 // a snapshot is being taken
	space         raftstore.Space
	diskWrites    health.Mean
	elections     raftnet.Elections
	adminBusy     chan struct{} // a semaphore: see serialize
}

// linkRun is a link, and the function that ends its goroutine.
type linkRun struct {
	*link
	stop context.CancelFunc
}

// Open starts a node. The node accepts clients at once. Their requests wait until the cluster
// has a leader.
func Open(ctx context.Context, cfg Config) (*Node, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}
	host, err := os.Hostname()
	if err != nil {
		return nil, fmt.Errorf("get this host's name: %w", err)
	}
	n := &Node{
		cfg:          cfg,
		log:          cfg.Logger,
		boot:         datadir.NewID(),
		host:         host,
		started:      time.Now(),
		opened:       make(chan struct{}),
		done:         make(chan struct{}),
		links:        make(map[string]*linkRun),
		routeChanged: make(chan struct{}),
		pending:      pending.New(cfg.Name),
		peers:        newPeers(),
		events:       feed.New(),
		applied:      make(chan struct{}, 1),
		termsOver:    make(chan struct{}),
		endReload:    func() {},
		adminBusy:    make(chan struct{}, 1),
	}
	n.answers = n.answerers()
	n.ctx, n.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	n.orders = n.newOrders()
	if n.cfg.Dial == nil {
		n.cfg.Dial = (&transport.Dialer{}).Dial
	}
	if err := n.open(); err != nil {
		closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
		defer cancel()
		return nil, errors.Join(err, n.Close(closing))
	}
	return n, nil
}

func (n *Node) open() error {
	if err := n.openAccess(); err != nil {
		return err
	}
	if n.cfg.PeerListener != nil {
		n.addr = raftnet.Advertised(n.cfg.PeerListener.Addr().String(), n.cfg.Advertise)
	}
	if err := n.openIdentity(); err != nil {
		return err
	}
	if err := n.openLiveness(); err != nil {
		return err
	}
	if n.cfg.PeerListener != nil {
		n.mux = transport.NewMux(n.access.PeerPort().Listener(n.cfg.PeerListener))
	}
	// Gossip comes first: Raft asks it for addresses.
	if n.cfg.Gossip != "" {
		if err := n.openGossip(); err != nil {
			return err
		}
	}
	if !n.cfg.Agent {
		if err := n.openRaft(); err != nil {
			return err
		}
		n.run(n.watchLeader)
		n.run(n.watchDisk)
		if n.gossip != nil && n.storesNames() {
			n.run(n.keepNames) // only now, because it reads Raft's configuration
		}
		links, proofs := n.mux.Listen(HeaderPeer), n.mux.Listen(headerProof)
		n.run(func() { n.acceptPeers(links) })
		n.run(func() { access.ServeProofs(proofs, n.id, n.addr) })
		n.run(func() {
			if err := n.mux.Serve(); err != nil {
				n.fail(fmt.Errorf("peer port: %w", err))
			}
		})
		n.run(n.leadAlone)
		if n.access.Strict() {
			n.run(func() { n.trans.KeepSpares(n.raftServers) })
		}
	}
	if n.gossip != nil {
		n.run(n.gossip.Run) // only now, because it reads Raft's configuration
	}
	n.run(n.keepLinks)
	n.run(n.recoverClaims)
	if x, ok := n.cfg.Executor.(Recoverer); ok {
		n.run(func() { x.Recover(n.ctx, &TaskLocks{Table: tableForTasks{n}}) })
	}
	if n.gossip != nil && !n.cfg.Agent {
		n.run(n.bootstrapCluster)
		n.run(n.watchPredecessor)
	}
	n.openClients()
	n.backups.Config, n.backups.Log = n.cfg.Backups, n.log
	n.backups.Capture = func(ctx context.Context) (backup.Header, *fsm.Snapshot, error) { return n.Backup(ctx, false) }
	n.run(func() { n.backups.Run(n.ctx) })
	close(n.opened)
	return nil
}

func (n *Node) openIdentity() error {
	if n.cfg.Stores != nil {
		n.id = n.cfg.Stores.ID
		return nil
	}
	if n.cfg.Agent {
		// An agent gets a new id at each start. If its data directory is writable, the agent stores
		// only the machine and the boots in which it has run.
		n.identity = datadir.ForAgent(n.cfg.DataDir, n.log)
		n.id = n.identity.ID
		return nil
	}
	id, err := datadir.Open(n.cfg.DataDir)
	if err != nil {
		return err
	}
	if id.Removed {
		return removedFrom(n.cfg.DataDir)
	}
	if err := successor.Create(id, n.addr, n.log); err != nil {
		return err
	}
	n.identity, n.id = id, id.ID
	return nil
}

// run calls f in a new goroutine, unless the node has stopped. f must return when n.ctx ends.
func (n *Node) run(f func()) {
	n.mu.Lock()
	if n.stopped {
		n.mu.Unlock()
		return
	}
	n.wg.Add(1)
	n.mu.Unlock()
	go func() {
		defer n.wg.Done()
		f()
	}()
}

// fail stops the node because of an error after which it cannot go on.
func (n *Node) fail(err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.err == nil && !n.stopped {
		n.err = err
		n.log.Error("the node stops", "error", err)
		n.cancel(err)
		close(n.done)
	}
}

// Done is closed when the node has failed, or has been closed.
func (n *Node) Done() <-chan struct{} { return n.done }

// Err returns the error that made the node fail, or nil.
func (n *Node) Err() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.err
}

// pause waits for the time d, or until ctx ends.
func pause(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	}
}

// signal wakes the receiver of ch, whose buffer must have size 1. It never blocks: signals that
// have not been received yet merge into one.
func signal(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// Name returns the node's name.
func (n *Node) Name() string { return n.cfg.Name }

// Version returns the program's version.
func (n *Node) Version() string { return n.cfg.Version }

// Started returns when the node started.
func (n *Node) Started() time.Time { return n.started }

func (n *Node) clusterID() string {
	if n.identity == nil {
		return ""
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.identity.Cluster
}

// adopt stores the id of the cluster that this node has joined. With the same data directory, a
// server can never join another cluster. An agent can: after a restart, or through
// yieldToSuccessor.
func (n *Node) adopt(cluster string) error {
	if n.identity == nil {
		return nil
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.identity.Cluster == cluster {
		return nil
	}
	if n.identity.Cluster != "" {
		return fmt.Errorf("this node belongs to cluster %s already, not to %s", n.identity.Cluster, cluster)
	}
	n.identity.Cluster = cluster
	if n.cfg.Agent {
		return nil // an agent may join another cluster after a restart
	}
	err := n.identity.Save()
	if err != nil {
		n.identity.Cluster = "" // so that the next call tries to save it again
	}
	return err
}

func (n *Node) hello() peerwire.Hello {
	return peerwire.Hello{
		Protocol: peerwire.Version, Cluster: n.clusterID(), ID: n.id, Name: n.cfg.Name,
		Host: n.host, Agent: n.cfg.Agent, Version: n.cfg.Version, Format: fsm.LatestFormat, Place: n.liveness.Watches(),
		Ports: n.anchorPorts(),
	}
}

func (n *Node) welcome() peerwire.Welcome {
	return peerwire.Welcome{
		Protocol: peerwire.Version, Cluster: n.clusterID(), ID: n.id, Name: n.cfg.Name,
		Boot: n.boot, Version: n.cfg.Version, Leader: n.leader(), Place: n.liveness.Watches(),
		Rests: true,
	}
}

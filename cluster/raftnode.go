package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/raftnet"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/cluster/internal/replica"
	"github.com/lockerd/lockerd/fsm"
)

const (
	// trailingLogs is how many entries stay in the log after a snapshot. A server that was down
	// for a reboot can then get the missing entries instead of a snapshot.
	trailingLogs = 4096

	// logCacheEntries is how many log entries are kept in memory for followers.
	logCacheEntries = 512

	// commitTimeout is Raft's CommitTimeout. If no new entry follows, a follower learns of a commit
	// only after one to two such timeouts. That rarely delays a grant, because the leader also sends
	// the grant directly to the client's node.
	commitTimeout = 10 * time.Millisecond
)

// openRaft starts this server's replica. It also creates a new cluster, unless the first servers must
// find each other by gossip (see bootstrapAlone).
func (n *Node) openRaft() error {
	stores := n.cfg.Stores
	if stores == nil {
		if err := n.checkLogExists(); err != nil {
			return err
		}
		s, closeStores, err := n.openStores()
		if err != nil {
			return err
		}
		n.closers = append(n.closers, closeStores)
		stores = s
	}
	n.disk = raftstore.NewDisk(stores, n.fail)
	n.disk.Wrote = n.diskWrites.Since
	cache, err := raft.NewLogCache(logCacheEntries, n.disk)
	if err != nil {
		return fmt.Errorf("make log cache: %w", err)
	}
	n.replica = replica.New(replica.Hooks{
		Applied:  func(o fsm.Outcome, size int) { n.entryApplied(o); n.logWritten(size) },
		Restored: func() { n.events.Skip(); n.orders.Tell(); n.reload() },
		Halt:     n.fail,
	})

	place := func(_ raft.ServerID, addr raft.ServerAddress) raft.ServerAddress { return addr }
	if n.gossip != nil {
		place = n.serverAddress
	}
	n.trans = raftnet.New(raftnet.Config{
		Context: n.ctx, Log: raftnet.Logger{Logger: n.log.Named("raft-net")},
		Listener: n.access.OnlyServers(n.mux.Listen(HeaderRaft), "take part in Raft"),
		Dial:     n.dialRaft, First: HeaderRaft,
		ID: raft.ServerID(n.id), Advertise: n.addr, Place: place,
	})
	notify := make(chan bool, 16)
	conf := n.raftConfig(notify)
	log := raftstore.FollowingLog{LogCache: cache}
	if err := n.bootstrapAlone(conf, stores, log); err != nil {
		return errors.Join(err, n.trans.Close())
	}
	r, err := raft.NewRaft(conf, n.replica, log, n.disk, stores.Snapshot, n.trans)
	if err != nil {
		return errors.Join(fmt.Errorf("start raft in %s: %w", n.cfg.DataDir, err), n.trans.Close())
	}
	n.raft, n.entries = r, log
	n.run(func() {
		if err := n.trans.Serve(r, log); err != nil {
			n.fail(err)
		}
	})
	n.run(func() { n.watchLeadership(notify) })
	return nil
}

// openStores opens Raft's stores in the data directory. The log is either in raft.db or in
// segments, as Config.LogStore says. If the log is in the other format, for example because an
// older release has written it, openStores converts it.
func (n *Node) openStores() (*raftstore.Stores, func() error, error) {
	return raftstore.Open(raftstore.Options{
		Dir: n.cfg.DataDir, ID: n.id, Log: n.log, Bolt: n.cfg.LogStore == LogStoreBolt,
		Moved: n.identity.Segments, SetMoved: n.identity.SetSegments, AllowSegments: n.identity.AllowSegments,
	})
}

// checkLogExists returns an error if this node belongs to a cluster and its log is missing.
// Without the log, the node would not know its votes and the entries that it has acknowledged.
func (n *Node) checkLogExists() error {
	if n.clusterID() == "" {
		return nil
	}
	path := filepath.Join(n.cfg.DataDir, raftstore.LogFile)
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) || err == nil && info.Size() == 0 {
		return raftstore.Damaged(path, errors.New("it is gone, although this node belongs to a cluster"))
	}
	return nil
}

func (n *Node) raftConfig(notify chan bool) *raft.Config {
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(n.id)
	conf.Logger = raftnet.Logger{Logger: n.log.Named("raft")}
	conf.HeartbeatTimeout = n.cfg.HeartbeatTimeout
	conf.ElectionTimeout = n.cfg.HeartbeatTimeout
	conf.LeaderLeaseTimeout = n.cfg.HeartbeatTimeout / 2
	conf.CommitTimeout = commitTimeout
	conf.MaxAppendEntries = 128
	conf.TrailingLogs = trailingLogs
	conf.NotifyCh = notify
	conf.NoLegacyTelemetry = true
	// Entries are batches of very different sizes. So logWritten decides by the bytes written
	// when to take a snapshot, and Raft's own count of entries is not used.
	conf.SnapshotThreshold = math.MaxUint64
	conf.ShutdownOnRemove = false
	return conf
}

// bootstrapAlone writes the first configuration of a new cluster if this node forms one by
// itself, or if Config.Servers lists the voters. Servers that find each other by gossip use
// bootstrapCluster.
func (n *Node) bootstrapAlone(conf *raft.Config, stores *raftstore.Stores, log raft.LogStore) error {
	exists, err := raft.HasExistingState(log, n.disk, stores.Snapshot)
	if err != nil {
		return fmt.Errorf("read the state in %s: %w", n.cfg.DataDir, err)
	}
	if exists {
		return nil
	}
	var first raft.Configuration
	switch {
	case len(n.cfg.Servers) > 0:
		for _, s := range n.cfg.Servers {
			first.Servers = append(first.Servers, raft.Server{ID: raft.ServerID(s.ID), Address: raft.ServerAddress(s.Addr)})
		}
	case n.cfg.BootstrapExpect == 1 && len(n.cfg.Join) == 0:
		if n.clusterID() == "" {
			if err := n.adopt(datadir.NewID()); err != nil {
				return err
			}
		}
		first.Servers = []raft.Server{{ID: conf.LocalID, Address: raft.ServerAddress(n.addr)}}
	default:
		return nil
	}
	if err := raft.BootstrapCluster(conf, log, n.disk, stores.Snapshot, n.trans, first); err != nil {
		return fmt.Errorf("create the cluster: %w", err)
	}
	return nil
}

// entryApplied passes on the events of an entry that was just applied. It runs on Raft's
// goroutine, before the commands of the entry are answered.
func (n *Node) entryApplied(o fsm.Outcome) {
	if len(o.Events) > 0 {
		if n.leading.Load() != nil {
			if slices.ContainsFunc(o.Events, func(e fsm.Event) bool { return e.Kind == fsm.EventOrderOpened }) {
				// Each node must receive earlier orders before the new one. Resend the earlier ones,
				// since the first messages may have been lost with a connection.
				n.resendOrders()
			}
			n.peers.push(o.Events)
		}
		n.pending.Deliver(o.Events)
		n.events.Publish(o.Events)
		n.liveness.Note(o.Events)
		n.orders.Note(o.Events)
		if p := n.polls.Load(); p != nil {
			p.Note(o.Events)
		}
	}
	signal(n.applied)
}

// logWritten takes a snapshot when enough has been written since the last one.
func (n *Node) logWritten(size int) {
	if n.sinceSnapshot.Add(int64(size)) < int64(n.cfg.SnapshotBytes) || !n.snapshotting.CompareAndSwap(false, true) {
		return
	}
	n.run(func() {
		defer n.snapshotting.Store(false)
		n.sinceSnapshot.Store(0)
		err := n.raft.Snapshot().Error()
		if err != nil && !errors.Is(err, raft.ErrNothingNewToSnapshot) && n.ctx.Err() == nil {
			n.log.Error("snapshot failed: the log grows until a later one succeeds", "error", err)
		}
	})
}

// watchLeader passes each new leader that Raft reports to setLeader.
func (n *Node) watchLeader() {
	ch := make(chan raft.Observation, 64)
	obs := raft.NewObserver(ch, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	})
	n.raft.RegisterObserver(obs)
	defer n.raft.DeregisterObserver(obs)
	// Raft drops observations when ch is full, so also check the leader periodically.
	t := time.NewTicker(pingInterval)
	defer t.Stop()
	for {
		leader, term := raftnet.Leader(n.raft)
		n.setLeader(peerwire.Leader{ID: string(leader.ID), Addr: string(leader.Address), Term: term})
		select {
		case <-n.ctx.Done():
			return
		case <-ch:
		case <-t.C:
		}
	}
}

// dialPeer connects to another node's peer port. It sends header as the first byte, which says what the
// connection is for.
func (n *Node) dialPeer(ctx context.Context, addr string, header byte) (net.Conn, error) {
	conn, err := n.cfg.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	if deadline, ok := ctx.Deadline(); ok {
		err = conn.SetWriteDeadline(deadline)
	}
	if err == nil {
		_, err = conn.Write([]byte{header})
	}
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, conn.SetWriteDeadline(time.Time{})
}

// dialRaft connects to another server for Raft. The connection is closed when this node stops.
// Otherwise a call over a broken network would delay the stop, because Raft waits for the end
// of its calls.
func (n *Node) dialRaft(ctx context.Context, addr string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(n.ctx, cancel)()
	conn, err := n.cfg.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return raftnet.CloseWith(n.ctx, conn), nil
}

// serverAddress returns the present address of a server. The server may have moved since addr
// was written to Raft's configuration.
func (n *Node) serverAddress(id raft.ServerID, addr raft.ServerAddress) raft.ServerAddress {
	if string(id) == n.id {
		return raft.ServerAddress(n.addr)
	}
	return raft.ServerAddress(cmp.Or(n.gossip.Address(string(id)), string(addr)))
}

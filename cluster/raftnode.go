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
	"github.com/lockerd/lockerd/cluster/internal/life"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/raftnet"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/cluster/internal/replica"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// This file opens Raft, and handles what Raft and the replica report.

const (
	// trailingLogs is how many entries stay in the log after a snapshot. A server that was down
	// for a reboot can then get the missing entries instead of a snapshot.
	trailingLogs = 4096

	// logCacheEntries is how many log entries are kept in memory for followers.
	logCacheEntries = 512

	// commitTimeout is Raft's CommitTimeout. If no new entry follows, a follower learns of a commit
	// only after one to two such timeouts. That rarely delays a grant, because the leader also sends
	// the grant directly to the client's node. The transport delays the repeats to a follower that knows all.
	commitTimeout = 10 * time.Millisecond
)

// openRaft starts this server's replica. It also creates a new cluster, unless the first servers must
// find each other by gossip (see bootstrapAlone).
func (srv *server) openRaft(mux *transport.Mux) error {
	stores := srv.cfg.Stores
	if stores == nil {
		if err := srv.checkLogExists(); err != nil {
			return err
		}
		hadSegments := srv.self.stored.Segments
		s, closeStores, err := srv.openStores(srv.cfg.LogStore)
		if err != nil {
			return err
		}
		srv.history.Start() // the open stores keep other servers out of the directory
		srv.closers = append(srv.closers, func() error { srv.history.Close(); return closeStores() })
		srv.closers = append(srv.closers, func() error { return srv.leaveLogAsFound(hadSegments) })
		stores, srv.stores = s, s
	}
	srv.disk = raftstore.NewDisk(stores, srv.life.Fail)
	srv.disk.Wrote = srv.diskWrites.Since
	cache, err := raft.NewLogCache(logCacheEntries, srv.disk)
	if err != nil {
		return fmt.Errorf("make log cache: %w", err)
	}

	place := func(_ raft.ServerID, addr raft.ServerAddress) raft.ServerAddress { return addr }
	if srv.roster.gossip != nil {
		place = srv.serverAddress
	}
	srv.trans = raftnet.New(raftnet.Config{
		Context: srv.life.Context(), Log: raftnet.Logger{Logger: srv.log.Named("raft-net")},
		Listener: srv.access.OnlyServers(mux.Listen(headerRaft), "take part in Raft"),
		Dial:     srv.dialRaft, First: headerRaft,
		ID: raft.ServerID(srv.self.id), Advertise: srv.self.addr, Place: place, DiskWorks: srv.disk.Working,
	})
	notify := make(chan bool, 16)
	conf := srv.raftConfig(notify)
	log := raftstore.FollowingLog{LogCache: cache}
	if err := srv.bootstrapAlone(conf, stores, log); err != nil {
		return errors.Join(err, srv.trans.Close())
	}
	srv.lastAtStart, _ = stores.Log.LastIndex() // NewRaft reports an error
	r, err := raft.NewRaft(conf, srv.replica, srv.trans.SendEarly(log), srv.disk, stores.Snapshot, srv.trans)
	if err != nil {
		return errors.Join(fmt.Errorf("start raft in %s: %w", srv.cfg.DataDir, err), srv.trans.Close())
	}
	srv.raft, srv.entries = r, log
	srv.router.withLog.Store(srv)
	srv.life.Run(func() {
		if err := srv.trans.Serve(r, log); err != nil {
			srv.life.Fail(err)
		}
	})
	srv.life.Run(func() { srv.watchLeadership(notify) })
	srv.life.Run(srv.indexJobs)
	srv.life.Run(srv.fetchHistory)
	return nil
}

// openStores opens Raft's stores in the data directory. The log is either in raft.db or in
// segments, as logStore says. If the log is in the other place, openStores moves it.
func (srv *server) openStores(logStore string) (*raftstore.Stores, func() error, error) {
	return raftstore.Open(raftstore.Options{
		Dir: srv.cfg.DataDir, ID: srv.self.id, Log: srv.log, Bolt: logStore == LogStoreBolt,
		Moved: srv.self.stored.Segments, SetMoved: srv.self.stored.SetSegments, AllowSegments: srv.self.stored.AllowSegments,
	})
}

// checkLogExists returns an error if this node belongs to a cluster and its log is missing.
// Without the log, the node would not know its votes and the entries that it has acknowledged.
func (srv *server) checkLogExists() error {
	if srv.self.clusterID() == "" {
		return nil
	}
	path := filepath.Join(srv.cfg.DataDir, raftstore.LogFile)
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) || err == nil && info.Size() == 0 {
		return raftstore.Damaged(path, fmt.Errorf("%w, although this node belongs to a cluster", raftstore.ErrGone))
	}
	return nil
}

func (srv *server) raftConfig(notify chan bool) *raft.Config {
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(srv.self.id)
	conf.Logger = raftnet.Logger{Logger: srv.log.Named("raft")}
	conf.HeartbeatTimeout = srv.cfg.HeartbeatTimeout
	conf.ElectionTimeout = srv.cfg.HeartbeatTimeout
	// A busy leader must not give up before its followers do. No read relies on this lease: see verifyLeader.
	conf.LeaderLeaseTimeout = srv.cfg.HeartbeatTimeout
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
func (srv *server) bootstrapAlone(conf *raft.Config, stores *raftstore.Stores, log raft.LogStore) error {
	exists, err := raft.HasExistingState(log, srv.disk, stores.Snapshot)
	if err != nil {
		return fmt.Errorf("read the state in %s: %w", srv.cfg.DataDir, err)
	}
	if exists {
		return nil
	}
	var first raft.Configuration
	switch {
	case len(srv.cfg.Servers) > 0:
		for _, s := range srv.cfg.Servers {
			first.Servers = append(first.Servers, raft.Server{ID: raft.ServerID(s.ID), Address: raft.ServerAddress(s.Addr)})
		}
	case srv.cfg.BootstrapExpect == 1 && len(srv.cfg.Join) == 0:
		if srv.self.clusterID() == "" {
			if err := srv.self.adopt(datadir.NewID()); err != nil {
				return err
			}
		}
		first.Servers = []raft.Server{{ID: conf.LocalID, Address: raft.ServerAddress(srv.self.addr)}}
	default:
		return nil
	}
	if err := raft.BootstrapCluster(conf, log, srv.disk, stores.Snapshot, srv.trans, first); err != nil {
		return fmt.Errorf("create the cluster: %w", err)
	}
	return nil
}

// entryApplied passes on the events of an entry that was just applied. It runs on Raft's
// goroutine, before the commands of the entry are answered.
func (srv *server) entryApplied(o schema.Outcome) {
	lead := srv.router.leading.Load()
	if lead != nil && slices.ContainsFunc(o.Events, func(e schema.Event) bool { return e.Kind == schema.EventOrderOpened }) {
		// Each node must receive earlier orders before the new one. Resend the earlier ones,
		// since the first messages may have been lost with a connection.
		lead.resendOrders()
	}
	srv.peers.Push(srv.replica.AppliedIndex(), o.Events)
	if len(o.Events) > 0 {
		srv.pending.Deliver(o.Events)
		srv.events.Publish(o.Events)
		if srv.replica.AppliedIndex() <= srv.lastAtStart {
			srv.liveness.Replaying(o.Events)
		}
		srv.liveness.Note(o.Events)
		srv.orders.Note(o.Events)
		if lead != nil {
			lead.notePolls(o.Events)
		}
	}
	life.Signal(srv.applied)
	srv.noteLate(o.Events)
}

// tableRestored is called when a snapshot has replaced the table, so that events were skipped.
func (srv *server) tableRestored() {
	if flaw := srv.replica.Flaw(); flaw != nil {
		srv.log.Warn("the snapshot breaks a rule of the lock table, but no lock has two holders: please report this bug", "rule", flaw)
	}
	srv.peers.SkipTo(srv.replica.AppliedIndex())
	srv.events.Skip()
	srv.orders.Tell()
}

// watchLeader passes each new leader that Raft reports to setLeader, and each candidate to srv.elections.
func (srv *server) watchLeader() {
	ch := make(chan raft.Observation, 64)
	obs := raft.NewObserver(ch, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.LeaderObservation, raft.RequestVoteRequest:
			return true
		}
		return false
	})
	srv.raft.RegisterObserver(obs)
	defer srv.raft.DeregisterObserver(obs)
	// Raft drops observations when ch is full, so also check the leader periodically.
	t := time.NewTicker(peerwire.PingInterval)
	defer t.Stop()
	for {
		leader, term := raftnet.Leader(srv.raft)
		if srv.diskHangs() {
			leader = raft.Server{}
		}
		srv.setLeader(peerwire.Leader{ID: string(leader.ID), Addr: string(leader.Address), Term: term})
		select {
		case <-srv.life.Context().Done():
			return
		case o := <-ch:
			if req, ok := o.Data.(raft.RequestVoteRequest); ok {
				srv.elections.NoteCandidate(srv.raft, req)
			}
		case <-t.C:
		}
	}
}

// setLeader records the leader that Raft reports, and tells the connected nodes. Only the goroutine of
// watchLeader changes a server's leader.
func (srv *server) setLeader(p peerwire.Leader) {
	// Note the loss first. serverDied must find the old leader either in the router or in srv.elections.
	old := srv.router.leader().ID
	if p.ID == "" && old != "" {
		srv.elections.NoteLost(old)
	}
	if srv.router.setLeader(p) {
		srv.peers.NameLeader(p, old == srv.self.id)
	}
}

// dialRaft connects to another server for Raft. The connection is closed when this node stops.
// Otherwise a call over a broken network would delay the stop, because Raft waits for the end
// of its calls.
func (srv *server) dialRaft(ctx context.Context, addr string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(srv.life.Context(), cancel)()
	conn, err := srv.cfg.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return raftnet.CloseWith(srv.life.Context(), conn), nil
}

// serverAddress returns the present address of a server. The server may have moved since addr
// was written to Raft's configuration.
func (srv *server) serverAddress(id raft.ServerID, addr raft.ServerAddress) raft.ServerAddress {
	if string(id) == srv.self.id {
		return raft.ServerAddress(srv.self.addr)
	}
	return raft.ServerAddress(cmp.Or(srv.roster.gossip.Address(string(id)), string(addr)))
}

// crash ends the process after a panic in the table. An orderly stop would have to unlock the table, and
// an answer from a half-changed table could end a job.
func (srv *server) crash(p *replica.Panic) {
	err := fmt.Errorf("%w; this is a bug; if the other servers stop here too, follow \"All servers crash at one entry\" on the troubleshooting page, "+
		"with lockctl recover --data-dir %s --before %d", p, explain.Argument(srv.cfg.DataDir), p.Index)
	if srv.cfg.Crash != nil {
		srv.cfg.Crash(err, p.Stack)
	}
	panic(fmt.Errorf("%w\n%s", err, p.Stack))
}

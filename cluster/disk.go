package cluster

import (
	"cmp"
	"context"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/diskwatch"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// This file is the server's side of package diskwatch.

func (srv *server) newDiskWatch() *diskwatch.Watch {
	return diskwatch.New(srv, diskwatch.Config{
		Dir: srv.cfg.DataDir, MinFree: srv.cfg.MinFreeBytes, SnapshotBytes: int64(srv.cfg.SnapshotBytes), Trailing: trailingLogs,
		Replica: srv.replica, Life: srv.life, Log: srv.log,
	})
}

func (srv *server) DiskIsHung() bool { return srv.disk.Hung() }

func (srv *server) AppliedIndex() uint64 { return srv.raft.AppliedIndex() }

func (srv *server) CheckFiles() error {
	if srv.stores == nil {
		return nil
	}
	return cmp.Or(datadir.CheckIdentity(srv.cfg.DataDir, srv.self.id, srv.self.clusterID()), raftstore.CheckFiles(srv.stores))
}

func (srv *server) TakeSnapshot(trailing uint64) error {
	conf := srv.raft.ReloadableConfig()
	conf.TrailingLogs = trailing
	err := srv.raft.ReloadConfig(conf)
	if err == nil {
		err = srv.raft.Snapshot().Error()
	}
	return err
}

// HandOver hands leadership to a server that has disk space, if there is one. It is called
// periodically while the disk is nearly full, because this node may be elected later, or another server
// may get disk space later.
func (srv *server) HandOver() {
	lead, candidates := srv.router.leading.Load(), srv.possibleLeaders()
	if !srv.diskWatch.Space.BeginHandOver(lead != nil, len(candidates) > 0) {
		return
	}
	// Use a new goroutine, so that the watch goes on measuring.
	srv.life.Run(func() {
		defer srv.diskWatch.Space.EndHandOver()
		for _, s := range candidates {
			if lead.lagOf(s.ID).Behind {
				continue // Raft would refuse even releases while it waits for that server
			}
			err := srv.raft.LeadershipTransferToServer(s.ID, s.Address).Error()
			if err == nil {
				return
			}
			srv.log.Warn("cannot hand leadership to a server with more disk space", "to", s.ID, "error", err)
		}
	})
}

// possibleLeaders returns the other voters that are connected and have disk space.
func (srv *server) possibleLeaders() []raft.Server {
	var list []raft.Server
	for _, s := range srv.raftServers() {
		if s.Suffrage != raft.Voter || string(s.ID) == srv.self.id {
			continue
		}
		if p := srv.peers.ByID(string(s.ID)); p != nil && !p.HasLowDisk() {
			list = append(list, s)
		}
	}
	return list
}

// A server whose disk hangs acts as if it were cut off from the other servers. Its transport passes no
// request of Raft, its term as leader ends, it knows no leader, and the leader passes its waiters over.
// Raft itself cannot be asked to step down, because its main loop waits for the disk.

func (srv *server) diskHangs() bool { return srv.disk != nil && srv.disk.Working().Err() != nil }

// serveUntilHang calls serveTerm, and ends the term early if the disk hangs. ctx ends with Raft's term.
//
// Raft may still lead when the disk returns, for example on a single server. The server then starts an
// election, because agents fetch the events that they have missed only in a new term.
func (srv *server) serveUntilHang(ctx context.Context) {
	term, end := context.WithCancel(ctx)
	defer end()
	defer context.AfterFunc(srv.disk.Working(), end)()
	srv.serveTerm(term)
	for ; term.Err() != nil && ctx.Err() == nil; _ = ctxtime.Sleep(ctx, time.Second) {
		if srv.diskHangs() {
			continue
		}
		err := srv.raft.VerifyLeader().Error()
		if err == nil {
			srv.campaign()
		}
	}
}

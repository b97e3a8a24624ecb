package cluster

import (
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
)

// watchDisk checks the server's files, and measures the free space. While the disk is nearly full, a leader
// refuses new holds and tries to hand leadership to another server. It also ends the warning of a flaw that has passed.
func (srv *server) watchDisk() {
	t := time.NewTicker(raftstore.CheckEvery)
	defer t.Stop()
	for {
		select {
		case <-srv.life.Context().Done():
			return
		case <-t.C:
		}
		if srv.cfg.DataDir != "" {
			srv.checkFiles()
			srv.measureSpace()
		}
		srv.replica.Recheck()
		if srv.space.IsLow() {
			srv.tryHandOver()
		}
	}
}

func (srv *server) measureSpace() {
	var s unix.Statfs_t
	if err := unix.Statfs(srv.cfg.DataDir, &s); err != nil {
		if srv.lostFiles.Load() == nil { // otherwise checkFiles has logged the cause
			srv.log.Warn("cannot measure the free disk space", "path", srv.cfg.DataDir, "error", err)
		}
		return
	}
	free, needed := int64(s.Bavail)*s.Bsize, srv.cfg.MinFreeBytes
	srv.volume.Store(&health.Disk{Size: int64(s.Blocks) * s.Bsize, Free: free, Inodes: s.Files, FreeInodes: s.Ffree, MinFree: needed})
	if srv.compactEarly(free) && !srv.space.IsLow() {
		needed /= 2 // see first how much space the snapshot frees
	}
	if srv.space.Set(free, free < needed) {
		srv.log.Error("disk nearly full: while this node leads, new locks are refused until there is space", "free_bytes", free, "wanted_bytes", srv.cfg.MinFreeBytes)
	}
}

// tryHandOver hands leadership to a server that has disk space, if there is one. It is called
// periodically while the disk is nearly full, because this node may be elected later, or another server
// may get disk space later.
func (srv *server) tryHandOver() {
	lead, candidates := srv.router.leading.Load(), srv.possibleLeaders()
	if !srv.space.BeginHandOver(lead != nil, len(candidates) > 0) {
		return
	}
	// Use a new goroutine, so that watchDisk goes on measuring.
	srv.life.Run(func() {
		defer srv.space.EndHandOver()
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

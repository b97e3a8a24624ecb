package cluster

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/raftstore"
)

// watchDisk stops the node when its disk hangs. While the disk is nearly full, a leader
// refuses new holds and tries to hand leadership to another server.
func (n *Node) watchDisk() {
	t := time.NewTicker(raftstore.CheckEvery)
	defer t.Stop()
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-t.C:
		}
		if n.disk.Hung() {
			n.fail(fmt.Errorf("%w: a write to the log has hung for %v (the node stops: check the disk, then restart the node)", raftstore.ErrDisk, raftstore.HangTime))
			return
		}
		if n.cfg.DataDir != "" {
			n.measureSpace()
		}
		if n.space.IsLow() {
			n.tryHandOver()
		}
	}
}

func (n *Node) measureSpace() {
	free, err := raftstore.FreeBytes(n.cfg.DataDir)
	if err != nil {
		n.log.Warn("cannot measure the free disk space", "error", err)
		return
	}
	if n.space.Set(free, free < n.cfg.MinFreeBytes) {
		n.log.Error("disk nearly full: while this node leads, new locks are refused until there is space", "free_bytes", free, "wanted_bytes", n.cfg.MinFreeBytes)
	}
}

// tryHandOver hands leadership to a server that has disk space, if there is one. It is called
// periodically while the disk is nearly full, because this node may be elected later, or another server
// may get disk space later.
func (n *Node) tryHandOver() {
	candidates := n.possibleLeaders()
	if !n.space.BeginHandOver(n.leading.Load() != nil, len(candidates) > 0) {
		return
	}
	// Use a new goroutine. If the disk hangs, the call into Raft hangs too, and watchDisk must keep
	// running to notice that.
	n.run(func() {
		defer n.space.EndHandOver()
		for _, s := range candidates {
			err := n.raft.LeadershipTransferToServer(s.ID, s.Address).Error()
			if err == nil {
				return
			}
			n.log.Warn("cannot hand leadership to a server with more disk space", "to", s.ID, "error", err)
		}
	})
}

// possibleLeaders returns the other voters that are connected and have disk space.
func (n *Node) possibleLeaders() []raft.Server {
	var list []raft.Server
	for _, s := range n.raftServers() {
		if s.Suffrage != raft.Voter || string(s.ID) == n.id {
			continue
		}
		if p := n.peers.byID(string(s.ID)); p != nil && !p.lowDisk.Load() {
			list = append(list, s)
		}
	}
	return list
}

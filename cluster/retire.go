package cluster

import (
	"fmt"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/peerwire"
)

// retireDelay is how long a server continues to run after it has learned of its removal. The delay
// lets the server answer lockctl remove, if the operator has sent that command to this same server.
const retireDelay = 500 * time.Millisecond

func removedFrom(dir string) error {
	return fmt.Errorf("%w: wipe %s to let it join again as a new one", ErrRemoved, dir)
}

// tellRemoved sends FrameRemoved to each removed server that is still connected to this node. A removed
// server that connects later learns of its removal in peer.handshake.
func (n *Node) tellRemoved() {
	gone := n.removed()
	if len(gone) == 0 {
		return
	}
	cluster := []byte(n.clusterID())
	n.peers.mu.Lock()
	defer n.peers.mu.Unlock()
	for p := range n.peers.all {
		if gone.IsComplete(p.hello.ID) {
			p.out.Send(peerwire.FrameRemoved, cluster)
		}
	}
}

// toldRemoved handles a server's message that this node was removed from a cluster.
func (n *Node) toldRemoved(cluster string) {
	if own := n.clusterID(); own == "" || own == cluster {
		n.retire()
	}
}

// retire stops this server, after another server of its cluster has said that it was removed. It
// first writes the removal to disk, so that the node does not start with this data again. If that
// write fails, the other servers still refuse the node's connections.
func (n *Node) retire() {
	n.mu.Lock()
	if n.retired || n.cfg.Agent {
		n.mu.Unlock()
		return
	}
	n.retired = true
	var err error
	if n.identity != nil {
		n.identity.Removed = true
		err = n.identity.Save()
	}
	n.mu.Unlock()
	if err != nil {
		n.log.Error("cannot save that this server was removed", "error", err)
	}
	n.run(func() {
		pause(n.ctx, retireDelay)
		n.leave(removedFrom(n.cfg.DataDir))
	})
}

// leave is like fail, for a server that no longer belongs to the cluster. Unlike fail, it does not
// cancel n.ctx, so that Close can still tell the clients which other nodes to use.
func (n *Node) leave(err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.err == nil && !n.stopped {
		n.err = err
		n.log.Error("the node stops", "error", err)
		close(n.done)
	}
}

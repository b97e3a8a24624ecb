package cluster

import (
	"fmt"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// retireDelay is how long a server continues to run after it has learned of its removal. The delay
// lets the server answer lockctl remove, if the operator has sent that command to this same server.
const retireDelay = 500 * time.Millisecond

func removedFrom(dir string) error {
	return fmt.Errorf("%w: wipe %s to let it join again as a new one", ErrRemoved, dir)
}

// tellRemoved sends FrameRemoved to each removed server that is still connected to this node. A removed
// server that connects later learns of its removal in server.Admit.
func (srv *server) tellRemoved() {
	gone := srv.removed()
	if len(gone) == 0 {
		return
	}
	cluster := []byte(srv.self.clusterID())
	for _, p := range srv.peers.List() {
		if gone.IsComplete(p.Hello.ID) {
			p.Send(peerwire.FrameRemoved, cluster)
		}
	}
}

// toldRemoved handles a server's message that this node was removed from a cluster.
func (srv *server) toldRemoved(cluster string) {
	if own := srv.self.clusterID(); own == "" || own == cluster {
		srv.retire()
	}
}

// retire stops this server, after another server of its cluster has said that it was removed. It
// first writes the removal to disk, so that the node does not start with this data again. If that
// write fails, the other servers still refuse the node's connections.
func (srv *server) retire() {
	first, err := srv.self.markRemoved()
	if !first {
		return
	}
	if err != nil {
		srv.log.Error("cannot save that this server was removed", "error", err)
	}
	srv.life.Run(func() {
		_ = ctxtime.Sleep(srv.life.Context(), retireDelay)
		srv.life.Leave(removedFrom(srv.cfg.DataDir))
	})
}

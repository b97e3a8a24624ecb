package cluster

import (
	"time"

	"github.com/lockerd/lockerd/fsm"
)

// reportReturns tells the table whenever this node has a leader again, after so long a time that it has
// refused clients. Holders may still be cut off by the same outage: see fsm.NodeReturned.
func (n *Node) reportReturns() {
	var lost time.Time // zero while there is a leader, and before the first one
	for hadLeader := false; ; {
		changed := n.router.leaderChanged()
		switch gap := n.pending.Leaderless(); {
		case !n.router.hasRoute():
			if hadLeader && lost.IsZero() {
				lost = time.Now().Add(-gap)
			}
		case !lost.IsZero() && time.Since(lost) >= refuseClientsAfter:
			_, err := n.Submit(n.life.ctx, fsm.NodeReturned{}) // an earlier format refuses it, and does without
			if err == nil {
				lost = time.Time{}
			}
		default:
			hadLeader, lost = true, time.Time{}
		}
		select {
		case <-changed:
		case <-n.life.ctx.Done():
			return
		}
	}
}

func (rt *router) hasRoute() bool {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return rt.route != nil
}

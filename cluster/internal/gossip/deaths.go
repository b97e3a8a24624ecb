package gossip

import (
	"encoding/json"

	"github.com/hashicorp/memberlist"

	"github.com/lockerd/lockerd/fsm"
)

// NotifyMsg implements memberlist.Delegate. The message says that a process has ended.
func (g *Gossip) NotifyMsg(b []byte) {
	var gone fsm.ProcessGone
	if json.Unmarshal(b, &gone) == nil {
		g.Heard(gone)
	}
}

// GetBroadcasts implements memberlist.Delegate.
func (g *Gossip) GetBroadcasts(overhead, limit int) [][]byte {
	return g.deaths.GetBroadcasts(overhead, limit)
}

// LocalState implements memberlist.Delegate. It returns the ended processes whose report the
// cluster has not answered yet.
func (g *Gossip) LocalState(bool) []byte { return encoded(g.Deaths()) }

// MergeRemoteState implements memberlist.Delegate.
func (g *Gossip) MergeRemoteState(b []byte, _ bool) {
	var list []fsm.ProcessGone
	if len(b) > maxState || json.Unmarshal(b, &list) != nil {
		return
	}
	for _, gone := range list {
		g.Heard(gone)
	}
}

// maxBroadcast is the largest size of a broadcast, in bytes. It leaves room for other
// broadcasts in the same datagram.
const maxBroadcast = 1000

// Spread tells the other members by a broadcast that a process has ended. The broadcast lists the
// holds and waiters of that process. If they do not all fit, Spread leaves some of them out.
//
// The broadcast is a fallback for the node's own report to the leader. That report has to wait while
// an election runs, or while this node cannot connect to the leader.
func (g *Gossip) Spread(gone fsm.ProcessGone) {
	b := encoded(gone)
	for len(b) > maxBroadcast && len(gone.Fences)+len(gone.Tickets) > 1 {
		if n := len(gone.Tickets); n > 0 { // drop waiters first, because they block nobody
			gone.Tickets = gone.Tickets[:n/2]
		} else {
			gone.Fences = gone.Fences[:len(gone.Fences)/2]
		}
		b = encoded(gone)
	}
	if g.list.Load().NumMembers() > 1 { // without other members, the broadcast would stay in the queue for ever
		g.deaths.QueueBroadcast(broadcast(b))
	}
}

// broadcast is a broadcast that no later broadcast replaces.
type broadcast []byte

// Invalidates implements memberlist.Broadcast.
func (broadcast) Invalidates(memberlist.Broadcast) bool { return false }

// Message implements memberlist.Broadcast.
func (r broadcast) Message() []byte { return r }

// Finished implements memberlist.Broadcast.
func (broadcast) Finished() {}

package gossip

import (
	"encoding/json"
	"math/rand/v2"

	"github.com/lockerd/lockerd/fsm/schema"
)

// NotifyMsg implements memberlist.Delegate. The message is an addressQuery, or says that a process has ended.
func (g *Gossip) NotifyMsg(b []byte) {
	var gone schema.ProcessGone
	if len(b) > 0 && b[0] == addressMsg {
		g.heardQuery(b[1:])
	} else if json.Unmarshal(b, &gone) == nil {
		g.Heard(gone)
	}
}

// GetBroadcasts implements memberlist.Delegate. It fills a datagram with a random choice of the reports
// that the cluster has not answered yet. There is no queue, so an answered report is never sent.
//
// Gossip is a fallback for the node's own report to the leader. That report has to wait while an
// election runs, or while this node cannot connect to the leader.
func (g *Gossip) GetBroadcasts(overhead, limit int) (list [][]byte) {
	deaths := g.Deaths()
	for _, i := range rand.Perm(len(deaths)) {
		b := broadcast(deaths[i])
		if limit -= overhead + len(b); limit < 0 {
			break
		}
		list = append(list, b)
	}
	return list
}

// LocalState implements memberlist.Delegate. It returns the ended processes whose report the
// cluster has not answered yet.
func (g *Gossip) LocalState(bool) []byte { return encoded(g.Deaths()) }

// MergeRemoteState implements memberlist.Delegate.
func (g *Gossip) MergeRemoteState(b []byte, _ bool) {
	var list []schema.ProcessGone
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

// broadcast encodes a report. If the holds and waiters of the process do not all fit, it leaves some out.
func broadcast(gone schema.ProcessGone) []byte {
	b := encoded(gone)
	for len(b) > maxBroadcast && len(gone.Fences)+len(gone.QueueNumbers) > 1 {
		if n := len(gone.QueueNumbers); n > 0 { // drop waiters first, because they block nobody
			gone.QueueNumbers = gone.QueueNumbers[:n/2]
		} else {
			gone.Fences = gone.Fences[:len(gone.Fences)/2]
		}
		b = encoded(gone)
	}
	return b
}

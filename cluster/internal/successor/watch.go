package successor

import (
	"time"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
)

const (
	// lostAfter is how long a node's cluster must look lost before the node gives way. An
	// election and the start of a node both take less time.
	lostAfter = 5 * time.Second

	// worksAfter is a delay that begins when a node first sees a successor. If the node's own cluster
	// works after this delay, the node ignores the successor. The delay is needed because an agent
	// may mistake a lost server for the leader for a while.
	worksAfter = 30 * time.Second

	// heardAfter is how long a starting agent waits before it joins a successor. This is enough for
	// gossip to report every member, including the time that the servers need to prove their ids
	// and addresses.
	heardAfter = time.Second
)

// Watch decides whether a node gives way to a successor that it sees in gossip. A user may restore
// a backup only to test it, and start that server with the --join of the real cluster. So a node
// gives way only if its own cluster looks lost. If its cluster still works a while after the
// successor has appeared, the node ignores that successor. The zero value is ready for use.
type Watch struct {
	seen    map[string]time.Time // when the node first saw each successor
	ignored map[string]bool      // successors that appeared while the node's cluster kept working
	offered time.Time            // when MayJoin was first asked about a successor
}

// MayJoin reports whether a starting agent may now join the cluster with the given id, which is the
// oldest cluster that the agent has seen. Gossip reports the members one by one, so the agent may hear
// of a restored test copy before the real cluster. The agent therefore lets the time heardAfter pass
// before it joins a successor.
//
// A starting agent waits 1 to 2 s. A running agent joins the successor within seconds, or within 45 s if no old server
// had the new server's address.
func (w *Watch) MayJoin(id string) bool {
	if !datadir.IsSuccessor(id) {
		return true
	}
	if w.offered.IsZero() {
		w.offered = time.Now()
	}
	return time.Since(w.offered) >= heardAfter
}

// Yield returns the id of the successor that the node must give way to, or "". The parameter own is the
// id of the node's cluster, and the parameter lost is how long that cluster has looked lost. The list
// others contains the cluster id of each live server that belongs to another cluster.
func (w *Watch) Yield(own string, others []string, lost time.Duration) (to string) {
	for _, id := range others {
		if !datadir.Succeeds(id, own) || w.ignored[id] {
			continue
		}
		if w.seen == nil {
			w.seen, w.ignored = make(map[string]time.Time), make(map[string]bool)
		}
		since, known := w.seen[id]
		switch {
		case lost >= lostAfter:
			if to == "" || datadir.Succeeds(id, to) {
				to = id
			}
		case !known:
			w.seen[id] = time.Now()
		case lost == 0 && time.Since(since) >= worksAfter:
			w.ignored[id] = true
		}
	}
	return to
}

package cluster

import (
	"context"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/polls"
	"github.com/lockerd/lockerd/fsm"
)

// pollGrace is how long a new leader waits before it begins to poll. It polls only processes that no
// connected node watches, so the nodes need time to connect first.
const pollGrace = 3 * time.Second

// Remote asks the pidstatds on other hosts whether processes are alive.
type Remote = polls.Remote

// poll asks other hosts whether processes are alive. It covers the processes that hold locks or
// wait for them, and that no node watches. Only the leader calls poll.
func (n *Node) poll(ctx context.Context, lead *leaderTerm) {
	if n.cfg.PidstatPort < 0 {
		return
	}
	pause(ctx, pollGrace)
	p := polls.New(polls.Config{
		Log: n.log, Liveness: n.liveness, Open: n.openRemote,
		Table:   func() *fsm.Snapshot { _, table := n.replica.Capture(); return table },
		Watched: n.peers.isWatched, Lost: n.peers.lost, Hosts: n.watchedHosts,
		Report: func(ctx context.Context, gone fsm.ProcessGone) error {
			gone.Unwatched = n.format() >= fsm.FormatNotice
			_, err := lead.do(ctx, gone)
			return err
		},
	})
	n.polls.Store(p)
	defer n.polls.Store(nil)
	p.Run(ctx)
}

// watchedHosts returns the names of the hosts on which a node of this cluster runs.
func (n *Node) watchedHosts() (names []string) {
	if n.liveness.Watching() {
		names = append(names, n.liveness.Place().Hosts...)
	}
	for _, p := range n.peers.places() {
		names = append(names, p.Hosts...)
	}
	if n.gossip != nil {
		for _, other := range n.gossip.All() {
			if other.ID != n.id {
				names = append(names, other.Host)
			}
		}
	}
	return names
}

// openRemote calls Config.Remote. If that is nil, it makes a Remote that asks the pidstatds.
func (n *Node) openRemote() (Remote, error) {
	if n.cfg.Remote != nil {
		return n.cfg.Remote()
	}
	return polls.NewPidstats(uint16(n.cfg.PidstatPort), n.liveness.Watching())
}

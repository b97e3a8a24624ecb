package cluster

import (
	"context"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm"
)

// Processes waits for processes of this host to end. pidprobe.Watcher implements it.
type Processes = liveness.Processes

// openLiveness begins to watch the processes of this host. When a process has ended, package
// liveness calls the function Report below.
func (n *Node) openLiveness() error {
	n.liveness = liveness.New(liveness.Config{
		Log: n.log, Context: n.ctx, Run: n.run,
		Unanchored: n.unanchored,
		Kept:       func(ctx context.Context, c fsm.KeptBy) { _, _ = n.Submit(ctx, c) }, // only an explanation is lost
		Report: func(ctx context.Context, gone fsm.ProcessGone) error {
			if n.gossip != nil {
				n.gossip.Spread(gone)
			}
			_, err := n.Submit(ctx, gone)
			return err
		},
	}, n.cfg.Host, n.host)
	if n.cfg.Processes == nil {
		return nil
	}
	past, err := n.pastBoots()
	if err != nil {
		return err
	}
	return n.liveness.Start(past, n.cfg.Processes)
}

// pastBoots returns the earlier boots of this machine, whose processes have all ended.
func (n *Node) pastBoots() ([]string, error) {
	if n.identity == nil || !n.identity.Saved() {
		return nil, nil // nothing is kept from one start to the next
	}
	m := datadir.ThisMachine(n.host)
	if n.cfg.machine != nil {
		m = *n.cfg.machine
	}
	return n.identity.NoteBoot(m)
}

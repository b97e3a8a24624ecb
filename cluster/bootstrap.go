package cluster

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
)

const bootstrapEvery = 250 * time.Millisecond

// bootstrapCluster makes a new cluster of Config.BootstrapExpect servers, once they have
// found each other.
//
// The server with the smallest id invites the others. When all have accepted, the inviter alone writes
// the first Raft configuration, and Raft replicates it to the others.
//
// If two servers see different members in gossip, both may send invitations. But a server saves the
// cluster id of the first invitation on disk, and rejects invitations to any other cluster. So only one
// of the two inviters can succeed.
func (n *Node) bootstrapCluster() {
	if n.cfg.BootstrapExpect < 2 {
		return
	}
	t := time.NewTicker(bootstrapEvery)
	defer t.Stop()
	var lastReason string
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-t.C:
		}
		if n.raft.LastIndex() > 0 {
			return
		}
		err := n.tryBootstrap(n.gossip.Servers())
		if err != nil && err.Error() != lastReason {
			lastReason = err.Error()
			n.mu.Lock()
			n.bootstrapWait = lastReason
			n.mu.Unlock()
			n.log.Info("waiting to create the cluster", "reason", lastReason)
		}
	}
}

func (n *Node) tryBootstrap(servers []gossip.Member) error {
	own := n.clusterID()
	var first raft.Configuration
	smallest := n.id
	for _, s := range servers {
		if s.Cluster != "" && s.Cluster != own {
			return fmt.Errorf("%s already belongs to a cluster: waiting until its leader adds this node (if that cluster never had a leader, start %[1]s again with an empty --data-dir)", s.Name)
		}
		if s.Expect != n.cfg.BootstrapExpect {
			return fmt.Errorf("%s expects %d servers, but this node expects %d: start all servers with the same --bootstrap-expect", s.Name, s.Expect, n.cfg.BootstrapExpect)
		}
		smallest = min(smallest, s.ID)
		first.Servers = append(first.Servers, raft.Server{ID: raft.ServerID(s.ID), Address: raft.ServerAddress(s.Addr)})
	}
	switch {
	case len(servers) != n.cfg.BootstrapExpect:
		return fmt.Errorf("%d servers found, but a new cluster needs exactly %d (--bootstrap-expect)", len(servers), n.cfg.BootstrapExpect)
	case smallest != n.id:
		return fmt.Errorf("all %d servers found: waiting for one of them to create the cluster", len(servers))
	}
	cluster := own
	if cluster == "" {
		// Save the cluster's id before the first invitation. If this node dies now, it invites the
		// others to the same cluster after its restart.
		cluster = datadir.NewID()
		if err := n.adopt(cluster); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(n.ctx, dialTimeout)
	defer cancel()
	for _, s := range servers {
		if s.ID == n.id {
			continue
		}
		n.mu.Lock()
		l := n.links[s.ID]
		n.mu.Unlock()
		if l == nil {
			return fmt.Errorf("%s is not connected yet", s.Name)
		}
		if _, err := l.ask(ctx, peerwire.AskInvite, mustJSON(peerwire.Invitation{Cluster: cluster, Expect: n.cfg.BootstrapExpect})); err != nil {
			return fmt.Errorf("invite %s: %w", s.Name, err)
		}
	}
	if err := n.raft.BootstrapCluster(first).Error(); err != nil {
		return fmt.Errorf("write the first configuration: %w", err)
	}
	n.log.Info("cluster created", "cluster", cluster, "servers", len(servers))
	n.gossip.Announce()
	n.campaign()
	return nil
}

// invited answers an invitation to a new cluster. A nil error accepts it.
func (n *Node) invited(inv peerwire.Invitation) error {
	if n.raft == nil {
		return fmt.Errorf("%s is an agent, and only servers can form a new cluster", n.cfg.Name)
	}
	if inv.Cluster == "" {
		return peerwire.ErrGarbage
	}
	if inv.Expect != n.cfg.BootstrapExpect {
		return fmt.Errorf("%s expects %d servers (--bootstrap-expect), not %d", n.cfg.Name, n.cfg.BootstrapExpect, inv.Expect)
	}
	if err := n.adopt(inv.Cluster); err != nil {
		return err
	}
	if n.gossip != nil {
		n.run(n.gossip.Announce)
	}
	return nil
}

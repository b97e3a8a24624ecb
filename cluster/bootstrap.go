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
func (srv *server) bootstrapCluster() {
	if srv.cfg.BootstrapExpect < 2 {
		return
	}
	t := time.NewTicker(bootstrapEvery)
	defer t.Stop()
	var lastReason string
	for {
		select {
		case <-srv.life.Context().Done():
			return
		case <-t.C:
		}
		if srv.raft.LastIndex() > 0 {
			return
		}
		err := srv.tryBootstrap(srv.roster.gossip.Servers())
		if err != nil && err.Error() != lastReason {
			lastReason = err.Error()
			srv.bootstrapWait.Store(lastReason)
			srv.log.Info("waiting to create the cluster", "reason", lastReason)
		}
	}
}

func (srv *server) tryBootstrap(servers []gossip.Member) error {
	own := srv.self.clusterID()
	var first raft.Configuration
	smallest := srv.self.id
	for _, s := range servers {
		if s.Cluster != "" && s.Cluster != own {
			return fmt.Errorf("%s already belongs to a cluster: waiting until its leader adds this node", s.Name)
		}
		if s.Expect != srv.cfg.BootstrapExpect {
			return fmt.Errorf("%s expects %d servers, but this node expects %d: start all servers with the same --bootstrap-expect", s.Name, s.Expect, srv.cfg.BootstrapExpect)
		}
		smallest = min(smallest, s.ID)
		first.Servers = append(first.Servers, raft.Server{ID: raft.ServerID(s.ID), Address: raft.ServerAddress(s.Addr)})
	}
	switch {
	case len(servers) != srv.cfg.BootstrapExpect:
		return fmt.Errorf("%d servers found, but a new cluster needs exactly %d (--bootstrap-expect)", len(servers), srv.cfg.BootstrapExpect)
	case smallest != srv.self.id:
		return fmt.Errorf("all %d servers found: waiting for one of them to create the cluster", len(servers))
	}
	cluster := own
	if cluster == "" {
		// Save the cluster's id before the first invitation. If this node dies now, it invites the
		// others to the same cluster after its restart.
		cluster = datadir.NewID()
		if err := srv.self.adopt(cluster); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(srv.life.Context(), peerwire.DialTimeout)
	defer cancel()
	for _, s := range servers {
		if s.ID == srv.self.id {
			continue
		}
		l := srv.router.link(s.ID)
		if l == nil {
			return fmt.Errorf("%s is not connected yet", s.Name)
		}
		if _, err := l.Ask(ctx, peerwire.AskInvite, peerwire.MustJSON(peerwire.Invitation{Cluster: cluster, Expect: srv.cfg.BootstrapExpect})); err != nil {
			return fmt.Errorf("invite %s: %w", s.Name, err)
		}
	}
	if err := srv.raft.BootstrapCluster(first).Error(); err != nil {
		return fmt.Errorf("write the first configuration: %w", err)
	}
	srv.log.Info("cluster created", "cluster", cluster, "servers", len(servers))
	srv.roster.gossip.Announce()
	srv.campaign()
	return nil
}

// invited answers an invitation to a new cluster. A nil error accepts it.
func (srv *server) invited(inv peerwire.Invitation) error {
	if inv.Cluster == "" {
		return peerwire.ErrGarbage
	}
	if inv.Expect != srv.cfg.BootstrapExpect {
		return fmt.Errorf("%s expects %d servers (--bootstrap-expect), not %d", srv.cfg.Name, srv.cfg.BootstrapExpect, inv.Expect)
	}
	if err := srv.self.adopt(inv.Cluster); err != nil {
		return err
	}
	srv.roster.announce()
	return nil
}

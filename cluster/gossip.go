package cluster

import (
	"maps"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

func (n *Node) openGossip() (err error) {
	client := n.clientAddr() // only once, because it may look up a name
	c := gossip.Config{
		Log: n.log, Context: n.life.Context(), ID: n.self.id, Agent: n.cfg.Agent,
		Bind: n.cfg.Gossip, Advertise: n.cfg.Advertise, Join: n.cfg.Join, Network: n.cfg.gossipNetwork,
		Cluster:   n.self.clusterID,
		Related:   datadir.Related,
		Self:      func() gossip.Member { return n.selfForGossip(client) },
		ServerIDs: func() []string { return slices.Collect(maps.Keys(n.role.servers())) },
		Deaths:    n.liveness.Pending,
		Heard:     n.heardDeath,
	}
	if n.cfg.storesNames() {
		if c.Names, err = datadir.LoadNames(n.cfg.DataDir); err != nil {
			n.log.Warn("cannot read the stored names of servers: servers that are down are shown by id until they return", "error", err)
		}
	}
	n.secureGossip(&c)
	if count := c.Refused; count != nil && n.server != nil {
		c.Refused = func(from, why string) { count(from, why); n.server.noteWrongKey(from) }
	}
	n.roster.gossip, err = gossip.Open(c)
	return err
}

func (n *Node) heardDeath(gone schema.ProcessGone) {
	if lead := n.router.leading.Load(); lead != nil {
		lead.heardDeath(gone)
	}
}

// heardDeath handles a report that gossip has carried. Its node may not have synced, so it ends no hold with pending writes.
func (lead *leaderTerm) heardDeath(gone schema.ProcessGone) {
	lead.replica.View(func(m *fsm.View) {
		gone.Fences = slices.DeleteFunc(gone.Fences, func(f schema.Fence) bool { return liveness.AwaitsSync(m.Hold(f)) })
	})
	if lead.isNews(gone) {
		lead.Enqueue(schema.Proposal{Command: gone}, func(schema.Result, error) {})
	}
}

// isNews reports whether the process still has a hold or waiter that the report names. A node that is
// cut off from the leader gets no answer, and so repeats its report for as long as that lasts.
func (lead *leaderTerm) isNews(gone schema.ProcessGone) (news bool) {
	lead.replica.View(func(m *fsm.View) {
		holds, waits := m.ByProcess(gone.Process.Host, gone.Process.PID)
		news = slices.ContainsFunc(holds, func(h *schema.Hold) bool { return slices.Contains(gone.Fences, h.Fence) }) ||
			slices.ContainsFunc(waits, func(w *schema.Wait) bool { return slices.Contains(gone.QueueNumbers, w.QueueNumber) })
	})
	return news
}

func (n *Node) selfForGossip(client string) gossip.Member {
	m := gossip.Member{
		ID: n.self.id, Name: n.cfg.Name, Cluster: n.self.clusterID(), Host: n.self.host,
		Agent: n.cfg.Agent, Version: n.cfg.Version, Client: client,
		Keys: strings.Join(n.access.KeyIDs(), " "),
	}
	m.Policy, _ = n.policy.Load().(string)
	if due := n.access.Validity().Due; !due.IsZero() {
		m.CertDue = due.Unix()
	}
	m.Insecure = m.Keys != "" && n.cfg.Access.Insecure
	if !n.cfg.Agent {
		m.Addr, m.Expect = n.self.addr, n.cfg.BootstrapExpect
	}
	return m
}

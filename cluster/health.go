package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/cluster/internal/peers"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// This file collects the facts for the checks of package health. The mesh is the set of links between all voters.

// Ready returns nil if the node can serve clients now, and otherwise an error that says why
// not. It checks that the node leads or is connected to the leader, that its disk is not
// nearly full, and that clients can connect. On a server, it also checks that a linearizable
// read works.
func (n *Node) Ready(ctx context.Context) error {
	if err := n.localFacts().Ready(); err != nil || n.server == nil {
		return err
	}
	_, err := n.server.CatchUp(ctx)
	return err
}

// ReportOf returns the result of [Node.Report] on the node with this name.
func (n *Node) ReportOf(ctx context.Context, name string) (api.Status, error) {
	select {
	case <-n.opened:
	case <-ctx.Done():
		return api.Status{}, context.Cause(ctx)
	}
	if name == n.cfg.Name {
		return n.Report(ctx, false)
	}
	return n.role.reportOf(ctx, name)
}

func (srv *server) reportOf(ctx context.Context, name string) (api.Status, error) {
	p := srv.peers.Find(func(h *peerwire.Hello) bool { return h.Name == name })
	if p == nil {
		return api.Status{}, fmt.Errorf("node %s has no connection to %s: run lockctl status on its host", transport.Excerpt(name), srv.cfg.Name)
	}
	s, err := peerwire.Decoded[api.Status](p.Query(ctx, peerwire.FrameReportQuery, nothing{}, peerwire.PingTimeout))
	if err != nil {
		err = fmt.Errorf("node %s (%s) does not answer: %w; run lockctl status on its host", name, p.Hello.Version, err)
	}
	return s, err
}

func (n *Node) localFacts() health.Local {
	l := health.Local{Stopped: n.Err(), ClosedPort: n.clients.ClosedPort(), DataDir: n.cfg.DataDir}
	l.Clients, l.Now, l.Certificate = n.clients.Usage(), time.Now(), n.access.Validity()
	l.DiskLow, l.DiskFree = n.role.diskSpace()
	l.DiskHangs = n.server != nil && n.server.diskHangs()
	if l.Stopped == nil && n.life.Context().Err() != nil {
		l.Stopped = clientport.ErrClosed
	}
	if n.router.leading.Load() == nil && n.router.leaderLink() == nil {
		l.NoLeader = n.router.noLeader()
	}
	return l
}

// isCrowded implements [health.IsCrowded]. A node pings before it has opened its client port.
func (n *Node) isCrowded() bool {
	select {
	case <-n.opened:
		return health.IsCrowded(n.clients.Usage(), n.ownFills())
	default:
		return false
	}
}

// OwnReport returns the health report that this node sends to others.
func (srv *server) OwnReport() health.Report {
	return health.Report{
		DiskLow: srv.diskWatch.Space.IsLow(), DiskHangs: srv.diskHangs(), DiskWrite: srv.diskWrites.Value(), Memory: srv.cfg.Memory,
		LimitsAgents: srv.cfg.Access.LimitAgents, SnapshotFailed: srv.diskWatch.SnapshotFailure() != nil, BackupFailed: srv.backupsFail(),
		LacksLink: srv.lacksLink(), LostFiles: srv.diskWatch.LostFiles() != nil,
	}
}

// facts returns the input of the health checks that every node has. It asks no other node.
func (n *Node) facts(servers []api.ServerStatus) health.Facts {
	f := health.Facts{
		Local: n.localFacts(), ID: n.self.id, Name: n.cfg.Name, Join: n.cfg.Join, Servers: servers,
		Reports: map[string]health.Report{n.self.id: {}}, LongWait: n.cfg.LongWait, Fills: n.ownFills(),
	}
	f.Access, f.UnknownHosts = make(map[string]health.Access), n.access.UnknownHosts()
	for _, m := range n.roster.all() {
		f.Access[m.ID] = health.Access{Policy: m.Policy, Due: m.CertDue}
	}
	if n.server == nil {
		f.Strangers = n.strangers()
	}
	f.Refusal = n.refusal()
	for _, l := range n.router.allLinks() {
		if l.Up() && l.Reports.Any() {
			f.Reports[l.ID] = l.Reports.Report()
		}
	}
	if n.roster.gossip != nil {
		f.Members = n.roster.members(nil)
		for _, m := range n.roster.gossip.Foreign() {
			f.Foreign = append(f.Foreign, m.Name)
		}
	}
	return f
}

// refusal implements health.Facts.Refusal.
func (n *Node) refusal() (reason string) {
	own := n.self.clusterID()
	for _, l := range n.router.allLinks() {
		w := l.RefusedBy()
		if own == "" || w.Cluster == "" || w.Cluster == own {
			reason = max(reason, w.Error) // the same at each call
		}
	}
	return transport.Printable(reason[:min(len(reason), maxRefusal)])
}

// maxRefusal is more than any release says when it refuses a node, in bytes.
const maxRefusal = 512

// addLimits adds how full the server's disk, table and peer port are.
func (srv *server) addLimits(f *health.Facts) {
	f.Disk, f.Snapshot, f.LostFiles = srv.diskWatch.Volume(), srv.diskWatch.SnapshotFailure(), srv.diskWatch.LostFiles()
	f.History, f.Flaw = srv.history.Err(), srv.replica.Flaw()
	now := srv.replica.Now()
	srv.replica.View(func(m *fsm.View) { f.Limits, f.Fills = m.Usage(now), append(m.Fills(now), f.Fills...) })
	f.Limits = append(f.Limits, schema.Usage{What: "connected nodes", Used: len(srv.peers.IDs()), Max: peers.Max, Remedy: "split the farm into several clusters"})
}

// addHealth runs the health checks, and adds their results to a status.
func (n *Node) addHealth(s *api.Status, f health.Facts) {
	s.LastBackup, f.Backup = n.backups.State()
	s.DiskFree, s.DiskLow, s.Problems = f.DiskFree, f.DiskLow, f.Problems()
	if err := f.Ready(); err != nil {
		s.Reason = err.Error()
	}
	s.Ready = s.Reason == ""
	for _, v := range f.Fills {
		s.Capacities = append(s.Capacities, api.Capacity{Table: v.Table, Used: v.Used, Max: v.Bound})
	}
	s.LongestWaitMS = f.Table.LongestWait().Milliseconds()
}

// Raft uses the paths between followers only in an election. So the leader asks for their state, or a broken
// path would show only after the leader's loss.

// meshTime limits that question. It is well below leaderReportWait.
const meshTime = 500 * time.Millisecond

// unreachedVoters implements logState.Unreached.
func (srv *server) unreachedVoters() (ids []string) {
	for _, s := range srv.raftServers() {
		if s.Suffrage == raft.Voter && !srv.router.isConnected(string(s.ID)) {
			ids = append(ids, string(s.ID))
		}
	}
	return ids
}

// lacksLink implements health.Report.LacksLink. A server without a vote counts too, because it may get one before the next ping.
func (srv *server) lacksLink() bool {
	return slices.ContainsFunc(srv.raftServers(), func(s raft.Server) bool { return !srv.router.isConnected(string(s.ID)) })
}

// reportsAllLinks goes by another server's latest answer to a ping.
func (srv *server) reportsAllLinks(s raft.Server) bool {
	l := srv.router.link(string(s.ID))
	return l != nil && l.Reports.Any() && !l.Reports.Report().LacksLink
}

// surveyMesh implements health.Facts.Unreached. Other checks report a server that stays silent.
//
// It asks only the servers that may lack a link. Otherwise one that has just become silent would delay every status,
// and lockctl would take its own host's node for hung.
func (srv *server) surveyMesh(ctx context.Context) map[string][]string {
	ctx, cancel := context.WithTimeout(ctx, meshTime)
	defer cancel()
	unreached := make(map[string][]string)
	asked := slices.DeleteFunc(slices.Clone(srv.raftServers()), srv.reportsAllLinks)
	for id, state := range srv.survey(ctx, asked) {
		unreached[string(id)] = state.Unreached
	}
	return unreached
}

package cluster

import (
	"cmp"
	"context"
	"fmt"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/transport"
)

// Ready returns nil if the node can serve clients now, and otherwise an error that says why
// not. It checks that the node leads or is connected to the leader, that its disk is not
// nearly full, and that clients can connect. On a server, it also checks that a linearizable
// read works.
func (n *Node) Ready(ctx context.Context) error {
	if err := n.localFacts().Ready(); err != nil || n.replica == nil {
		return err
	}
	_, err := n.catchUp(ctx)
	return err
}

// ReportOf returns the result of [Node.Report] on the node with this name.
func (n *Node) ReportOf(ctx context.Context, name string) (api.Status, error) {
	select {
	case <-n.opened:
	case <-ctx.Done():
		return api.Status{}, context.Cause(ctx)
	}
	switch {
	case name == n.cfg.Name:
		return n.Report(ctx, false)
	case n.cfg.Agent:
		return decoded[api.Status](n.askServer(ctx, peerwire.AskReport, mustJSON(name)))
	}
	p := n.peers.find(func(h *peerwire.Hello) bool { return h.Name == name })
	if p == nil {
		return api.Status{}, fmt.Errorf("node %s has no connection to %s: run lockctl status on its host", transport.Excerpt(name), n.cfg.Name)
	}
	s, err := decoded[api.Status](p.query(ctx, peerwire.FrameReportQuery, nothing{}, pingTimeout))
	if err != nil {
		err = fmt.Errorf("node %s (%s) does not answer: %w; run lockctl status on its host", name, p.hello.Version, err)
	}
	return s, err
}

func (n *Node) localFacts() health.Local {
	l := health.Local{Stopped: n.Err(), ClosedPort: n.clients.ClosedPort(), DataDir: n.cfg.DataDir, DiskLow: n.space.IsLow(), DiskFree: n.space.Left()}
	if l.Stopped == nil && n.ctx.Err() != nil {
		l.Stopped = clientport.ErrClosed
	}
	if n.leading.Load() == nil && n.leaderLink() == nil {
		l.NoLeader = n.noLeader()
	}
	return l
}

// ownReport returns the health report that this node sends to others.
func (n *Node) ownReport() health.Report {
	return health.Report{DiskLow: n.space.IsLow(), DiskWrite: n.diskWrites.Value()}
}

// addHealth runs the health checks, and adds their results to a status. It asks no other node.
func (n *Node) addHealth(s *api.Status) {
	f := health.Facts{
		Local: n.localFacts(), ID: n.id, Name: n.cfg.Name, Join: n.cfg.Join, Servers: s.Servers, Outdated: s.Outdated,
		Reports: map[string]health.Report{n.id: n.ownReport()}, LongWait: n.cfg.LongWait,
	}
	n.mu.Lock()
	for id, l := range n.links {
		if l.up() {
			f.Reports[id] = l.reports.Report()
		}
	}
	waiting := n.bootstrapWait
	n.mu.Unlock()
	if n.gossip != nil {
		f.Members = n.gossipMembers(nil)
		for _, m := range n.gossip.Foreign() {
			f.Foreign = append(f.Foreign, m.Name)
		}
	}
	if n.raft != nil {
		if n.raft.LastIndex() == 0 {
			f.Bootstrap = cmp.Or(waiting, "no leader has added this server yet")
		}
		now := n.replica.Now()
		n.replica.View(func(m *fsm.Machine) { f.Table = health.TableOf(m, now) })
	}
	s.LastBackup, f.Backup = n.backups.State()
	s.DiskFree, s.DiskLow, s.Problems = f.DiskFree, f.DiskLow, f.Problems()
	if err := f.Ready(); err != nil {
		s.Reason = err.Error()
	}
	s.Ready = s.Reason == ""
	s.LongestWaitMS, s.DiskWriteMS = f.Table.LongestWait().Milliseconds(), n.diskWrites.Value().Seconds()*1000
	if lead := n.leading.Load(); lead != nil {
		s.CommitMS = lead.commits.Value().Seconds() * 1000
	}
}

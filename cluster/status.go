package cluster

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// Report returns the node's status. It works even without a leader. A node that is connected
// to the leader also asks it for its problems. With digest, Report also hashes the whole
// table, which takes about as long as a snapshot.
func (n *Node) Report(ctx context.Context, digest bool) (api.Status, error) {
	s := api.Status{
		Name: n.cfg.Name, ID: n.self.id, Cluster: n.self.clusterID(), Host: n.self.host,
		Role: "agent", Version: n.cfg.Version, Started: n.self.started,
		Term: n.router.leader().Term, Servers: n.serverStatus(ctx),
		Executors: n.cfg.Executor != nil,
	}
	var unreached map[string][]string
	if lead := n.router.leading.Load(); lead != nil {
		lead.addLags(ctx, s.Servers)
		unreached = lead.server.surveyMesh(ctx)
	}
	atLeader, leaderSilent := n.consultLeader(ctx, s.Servers)
	for _, v := range s.Servers {
		if v.Leader {
			s.Leader, s.LeaderID, s.LeaderAddr = v.Name, v.ID, v.Addr
		}
	}
	f := n.facts(s.Servers)
	f.Unreached = unreached
	f.AtLeader, f.LeaderSilent = atLeader, leaderSilent && f.NoLeader == nil
	if n.roster.gossip != nil {
		f.Joined.Servers, f.Joined.Stale, f.Joined.Known = n.roster.gossip.Joined(ctx)
	}
	own := f.Access[f.ID]
	own.OldKeys = n.oldKeyHosts()
	f.Access[f.ID] = own
	if n.server != nil {
		n.server.describe(&s, &f)
		n.server.addLimits(&f)
		f.TokenFiles = n.endingFiles(ctx)
	}
	if f.Bootstrap != "" && f.NoLeader != nil {
		f.Around = n.server.lookAround(ctx)
		describeSurroundings(&s, f.Around)
		if f.Around.Exists {
			f.NoLeader = fmt.Errorf("%w: the cluster has not added this server", errNoLeader)
		}
	}
	n.addHealth(&s, f)
	if !digest || n.server == nil {
		return s, nil
	}
	var err error
	s.Index, s.Digest, err = n.server.replica.Digest(ctx)
	return s, err
}

// oldKeyHosts implements health.Access.OldKeys. It gives addresses, because a status must not wait for a name server.
func (n *Node) oldKeyHosts() (list []string) {
	for _, use := range n.access.OldKeyUses() {
		list = append(list, fmt.Sprintf("%v (%v ago)", use.IP, time.Since(use.At).Round(time.Second)))
	}
	return list
}

// describe adds what only a server knows to a status, and to the input of the health checks.
func (srv *server) describe(s *api.Status, f *health.Facts) {
	s.Role = strings.ToLower(srv.raft.State().String())
	if f.DiskHangs {
		s.Role = "follower" // Raft learns of the next term only when the disk returns
	}
	s.Format = srv.format()
	if s.Format < schema.LatestFormat {
		_, s.Outdated = srv.sharedFormat()
	}
	s.Term, s.Commit, s.Applied = srv.raft.CurrentTerm(), srv.raft.CommitIndex(), srv.raft.AppliedIndex()
	srv.replica.View(func(m *fsm.View) {
		c := m.Counts()
		s.Counts = &api.TableCounts{
			Locks: c.Locks, Holds: c.Holds, Waits: c.Waits, Nodes: c.Nodes,
			Fence: uint64(c.Fence), Ticket: uint64(c.QueueNumber), Floor: c.Floor,
			Orders: c.Orders, OrdersEnded: make(map[string]uint64),
		}
		for reason := schema.OrderThawed; int(reason) < len(c.Ended); reason++ {
			s.Counts.OrdersEnded[reason.String()] = c.Ended[reason]
		}
	})
	f.Hosts = hosts.InDoubt(srv.replica.View)
	for _, h := range f.Hosts {
		if s.Counts.Unwatched += h.Unwatched; h.State == api.HostSilent {
			s.Counts.Silent += h.Holds
		}
	}
	s.DiskWriteMS = srv.diskWrites.Value().Seconds() * 1000
	if lead := srv.router.leading.Load(); lead != nil {
		s.CommitMS = lead.CommitTime().Seconds() * 1000
	}

	f.Outdated, f.Reports[srv.self.id] = s.Outdated, srv.OwnReport()
	f.Former, f.Crowded = srv.formerNodes(), srv.peers.Crowded()
	f.ReplaceAfter, f.Expect = srv.cfg.ReplaceAfter, srv.cfg.BootstrapExpect
	if srv.addressTaken.Load() {
		f.TakenAddress = srv.self.addr
	}
	srv.addRefused(f)
	srv.annotate(f.Members)
	if srv.raft.LastIndex() == 0 {
		waiting, _ := srv.bootstrapWait.Load().(string)
		f.Bootstrap = cmp.Or(waiting, "no leader has added this server yet")
	}
	now := srv.replica.Now()
	srv.replica.View(func(m *fsm.View) { f.Table = health.TableOf(m, now) })
	f.Holds = health.HoldsOf(srv.replica.View, now)
}

// serverStatus lists the servers in Raft's configuration or in gossip, sorted by name and id.
func (n *Node) serverStatus(ctx context.Context) []api.ServerStatus {
	voters := n.role.voterIDs(ctx)
	names := n.roster.names()
	lead := n.router.leader().ID
	list := []api.ServerStatus{}
	addrs := make(map[string]string)
	for id := range voters {
		addrs[id] = "" // an agent has no address of a voter that is down
	}
	maps.Copy(addrs, n.role.servers())
	for id, addr := range addrs {
		list = append(list, api.ServerStatus{
			Name: names[id], ID: id, Addr: addr,
			Voter: voters[id], Leader: id == lead, Reachable: n.router.isConnected(id),
		})
	}
	slices.SortFunc(list, func(a, b api.ServerStatus) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	})
	return list
}

// Members lists the live nodes that belong to this cluster, or to no cluster yet. It also lists the
// agents that became silent in the last five minutes, as Unreachable. The list is sorted by name.
func (n *Node) Members(ctx context.Context) ([]api.Member, error) {
	list := []api.Member{}
	if n.roster.gossip == nil {
		for _, s := range n.serverStatus(ctx) {
			m := api.Member{Name: s.Name, ID: s.ID, Kind: "server", Peer: s.Addr, Voter: s.Voter, Leader: s.Leader}
			if s.ID == n.self.id {
				m.Host, m.Keys = n.self.host, n.access.KeyIDs()
			}
			if s.Reachable {
				list = append(list, m)
			}
		}
		return list, nil
	}
	return n.role.members(ctx), nil
}

func (srv *server) members(ctx context.Context) []api.Member {
	list := srv.peers.CorrectAgents(srv.roster.members(srv.voterIDs(ctx)))
	srv.annotate(list)
	return list
}

// annotate adds the notes to a list of members, and marks the agents that are not connected. Agents
// connect only to servers, so only a server can tell.
func (srv *server) annotate(list []api.Member) {
	notes, connected := srv.notes(), srv.peers.IDs()
	for i, m := range list {
		list[i].Note = notes[m.ID]
		if m.Kind == "agent" {
			list[i].Unreachable = !connected[m.ID]
		}
	}
}

// notes maps the ids of servers to remarks for Members. A server has a remark if it has lost its
// data, is being removed, or was removed.
func (srv *server) notes() map[string]string {
	notes := make(map[string]string)
	for id, old := range blockedServers(srv.raftServers(), srv.roster.liveServers()) {
		notes[id] = srv.cfg.wipedAdvice(old)
	}
	for _, c := range srv.removed() {
		notes[c.ID] = "is being removed"
		if c.Out {
			notes[c.ID] = "was removed: it stops when it learns of that; delete its data to let it join again"
		}
	}
	return notes
}

package cluster

import (
	"context"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
)

// lookAround tells a server with an empty log what the other servers know. Its own Raft cannot tell a new
// cluster from a working one that has not added this server.
func (srv *server) lookAround(ctx context.Context) (found health.Surroundings) {
	members := srv.roster.liveServers()
	var asked []raft.Server
	for _, m := range members {
		asked = append(asked, raft.Server{ID: raft.ServerID(m.ID)})
	}
	states := srv.survey(ctx, asked)
	for _, m := range members {
		state, answered := states[raft.ServerID(m.ID)]
		switch {
		case m.ID == srv.self.id:
		case state.Last > 0: // such a server asks no newcomer in turn
			return health.Surroundings{Exists: true, Status: srv.statusOfCluster(ctx, m.ID)}
		case m.Cluster == "" || m.Cluster == srv.self.clusterID():
		case answered:
			found.Invited = append(found.Invited, m.Name)
		default:
			found.Exists = true
		}
	}
	return found
}

// statusOfCluster returns the status of the leader that the server with this id follows, or else the status of
// that server, or else nil.
func (srv *server) statusOfCluster(ctx context.Context, id string) (best *api.Status) {
	ctx, cancel := context.WithTimeout(ctx, surveyTime)
	defer cancel()
	for range 2 {
		l := srv.router.link(id)
		if l == nil {
			break
		}
		s, err := peerwire.Decoded[api.Status](l.Ask(ctx, peerwire.AskReport, peerwire.MustJSON("")))
		if err != nil {
			break
		}
		best, id = &s, s.LeaderID
		if id == s.ID {
			break
		}
	}
	return best
}

// describeSurroundings shows the cluster's own leader and voters in the status of a server that is outside it.
func describeSurroundings(s *api.Status, around health.Surroundings) {
	cluster := around.Status
	if cluster == nil {
		return
	}
	s.Leader, s.LeaderID, s.LeaderAddr = cluster.Leader, cluster.LeaderID, cluster.LeaderAddr
	own := s.Servers
	s.Servers = cluster.Servers
	for _, v := range own {
		if !slices.ContainsFunc(s.Servers, func(known api.ServerStatus) bool { return known.ID == v.ID }) {
			s.Servers = append(s.Servers, v)
		}
	}
}

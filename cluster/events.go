package cluster

import (
	"context"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/agentfeed"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
)

// FollowEvents is Subscribe for an agent: see [agentfeed.Follow]. The events come from the server that leads
// now, also after a change of the leader.
func (n *Node) FollowEvents(ctx context.Context, user string, admin bool) (events <-chan api.Event, stop func(), err error) {
	err = n.router.callLeader(ctx, func(_ *leaderTerm, leader *link) (err error) {
		events, stop, err = agentfeed.Follow(ctx, func(ctx context.Context, q agentfeed.Query) (agentfeed.Batch, error) {
			q.User, q.Admin = user, admin
			return decoded[agentfeed.Batch](leader.ask(ctx, peerwire.AskEvents, mustJSON(q)))
		})
		return finalIfAnswered(err)
	})
	return events, stop, err
}

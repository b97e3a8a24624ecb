package cluster

import (
	"context"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/agentfeed"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/uplink"
)

// FollowEvents is Subscribe for an agent: see [agentfeed.Follow]. The events come from the server that leads
// now, also after a change of the leader.
func (n *Node) FollowEvents(ctx context.Context, user string, admin bool) (events <-chan api.Event, stop func(), err error) {
	err = n.router.callLeader(ctx, func(_ *leaderTerm, leader *uplink.Link) (err error) {
		events, stop, err = agentfeed.Follow(ctx, func(ctx context.Context, q agentfeed.Query) (agentfeed.Batch, error) {
			q.User, q.Admin = user, admin
			return peerwire.Decoded[agentfeed.Batch](leader.Ask(ctx, peerwire.AskEvents, peerwire.MustJSON(q)))
		})
		return finalIfAnswered(err)
	})
	return events, stop, err
}

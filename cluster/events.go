package cluster

import (
	"context"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/relay"
)

// webNode is a node as its HTTP port sees it.
type webNode struct{ *Node }

// RelayEvents is Subscribe for an agent: see [relay.Follow]. The events come from the server that leads
// now, also after a change of the leader.
func (n webNode) RelayEvents(ctx context.Context, user string, admin bool) (events <-chan api.Event, stop func(), err error) {
	err = n.router.callLeader(ctx, func(_ *leaderTerm, leader *link) (err error) {
		events, stop, err = relay.Follow(ctx, func(ctx context.Context, q relay.Query) (relay.Batch, error) {
			q.User, q.Admin = user, admin
			return decoded[relay.Batch](leader.ask(ctx, peerwire.AskEvents, mustJSON(q)))
		})
		return finalIfAnswered(err)
	})
	return events, stop, err
}

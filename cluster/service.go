package cluster

import (
	"context"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/view"
)

// Service says whether a named job runs now. The read is linearizable.
func (n *Node) Service(ctx context.Context, q view.ServiceQuery) (api.Service, error) {
	if n.server != nil {
		return n.server.ReadService(ctx, q)
	}
	return peerwire.Decoded[api.Service](n.router.askServer(ctx, peerwire.AskService, peerwire.MustJSON(q)))
}

package cluster

import (
	"context"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
)

// Service says whether a named job runs now. The read is linearizable.
func (n *Node) Service(ctx context.Context, q view.ServiceQuery) (api.Service, error) {
	if n.server != nil {
		return n.server.readService(ctx, q)
	}
	return peerwire.Decoded[api.Service](n.router.askServer(ctx, peerwire.AskService, peerwire.MustJSON(q)))
}

func (srv *server) readService(ctx context.Context, q view.ServiceQuery) (s api.Service, err error) {
	r, err := srv.catchUp(ctx)
	if err != nil {
		return s, err
	}
	srv.replica.View(func(m *fsm.Machine) { s, err = view.Service(m, r.now, q) })
	return s, err
}

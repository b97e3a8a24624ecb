package cluster

import (
	"context"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/internal/ctxtime"
)

// Jobs is a [history.JobSource].
func (n webNode) Jobs(ctx context.Context, q history.JobQuery) (api.Jobs, error) {
	if n.server != nil {
		return n.server.listJobs(ctx, q)
	}
	return decoded[api.Jobs](n.askHistorian(ctx, peerwire.AskJobs, mustJSON(q)))
}

func (srv *server) listJobs(ctx context.Context, q history.JobQuery) (api.Jobs, error) {
	q.Stale = q.Stale || srv.lacksLeader(ctx)
	return srv.historyReader().Jobs(ctx, q)
}

// indexJobs keeps the list of jobs up to date, until the node stops.
func (srv *server) indexJobs() {
	if srv.cfg.Stores != nil { // such a server has no history
		return
	}
	for _ = ctxtime.Sleep(srv.life.ctx, history.IndexEvery); srv.life.ctx.Err() == nil; _ = ctxtime.Sleep(srv.life.ctx, history.IndexEvery) {
		srv.historyReader().UpdateIndex(srv.life.ctx)
	}
}

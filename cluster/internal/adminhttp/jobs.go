package adminhttp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/console"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/transport"
)

// jobs answers GET /v1/jobs.
func (p *webPort) jobs(ctx context.Context, h historyRead) (any, error) {
	node, ok := p.node.(console.JobLister)
	if !ok {
		return nil, errors.New("this node has no list of jobs")
	}
	q := history.JobQuery{
		Lock: h.query.Lock, Prefix: h.query.Prefix, User: h.query.User, Failed: h.query.Failed,
		After: []byte(transport.FromUTF8(h.request.URL.Query().Get("after"))), Recent: h.recent,
	}
	return history.JobSource(node.Jobs).Visible(ctx, q, h.sees, h.admin)
}

// output answers GET /v1/output.
func (p *webPort) output(ctx context.Context, h historyRead) (any, error) {
	who := withLocalUser(h.request, h.who)
	o, err := h.source.Output(ctx, h.query, h.sees, func(r *history.Record) error { return p.access.MayReadOutput(who, r.Owner) }, h.admin)
	if errors.Is(err, history.ErrNoRun) {
		err = fmt.Errorf("%w of %s: lockctl jobs lists the names, and lockctl history --failed the fences", err, transport.Excerpt(string(h.query.Lock)))
	}
	return o, err
}

// identifyViewer is [webPort.identify] for the console.
func (p *webPort) identifyViewer(r *http.Request) (access.Caller, error) {
	who, err := p.identify(r)
	if r.URL.Path == "/console/job" {
		who = withLocalUser(r, who)
	}
	return who, err
}

// withLocalUser is [access.Caller.WithLocalUser] for the sender of a request.
func withLocalUser(r *http.Request, who access.Caller) access.Caller {
	conn, ok := r.Context().Value(connKey{}).(net.Conn)
	if !ok {
		return who
	}
	return who.WithLocalUser(conn)
}

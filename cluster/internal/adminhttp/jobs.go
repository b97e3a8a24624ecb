package adminhttp

import (
	"context"
	"errors"
	"fmt"

	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/transport"
)

// jobs answers GET /v1/jobs.
func (p *webPort) jobs(ctx context.Context, h historyRead) (any, error) {
	q := history.JobQuery{
		Lock: h.query.Lock, Prefix: h.query.Prefix, User: h.query.User, Failed: h.query.Failed,
		After: []byte(transport.FromUTF8(h.request.URL.Query().Get("after"))), Recent: h.recent, Job: h.job(), Named: h.named,
	}
	page, err := history.JobSource(p.node.Jobs).Visible(ctx, q, h.sees, h.admin)
	page.Filtered = q.Prefix && p.access.MayHide(h.who, string(q.Lock)) // readHistory refuses the name of a hidden lock
	return page, err
}

// job returns the parameter with the name of a job.
func (h historyRead) job() []byte {
	return []byte(transport.FromUTF8(h.request.URL.Query().Get("job")))
}

// continuations returns the continuations for one answer.
func (p *webPort) continuations() *history.Continuations {
	return &history.Continuations{Source: p.node.Jobs}
}

// output answers GET /v1/output.
func (p *webPort) output(ctx context.Context, h historyRead) (any, error) {
	var mayMove bool
	h.query.Job = h.job()
	o, err := h.source.Output(ctx, h.query, h.sees, func(r *history.Record) error {
		mayMove = r.MayMove()
		return p.access.MayReadOutput(h.who, r.UserName(), r.Proven)
	}, h.admin)
	if err == nil && mayMove {
		history.CopyContinuation(&o.Run, h.continuations.Job(ctx, string(h.query.Lock)))
	}
	if errors.Is(err, history.ErrNoRun) {
		err = fmt.Errorf("%w of %s: lockctl jobs lists the names, and lockctl history --failed the fences", err, transport.Excerpt(string(h.query.Lock)))
	}
	return o, err
}

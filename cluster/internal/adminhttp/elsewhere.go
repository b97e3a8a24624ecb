package adminhttp

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// This file takes the reports about slots that are in use outside the cluster.

// noteElsewhere answers POST /v1/slots/elsewhere. A script may call it each minute, so only failures are logged.
// The history has each new number.
func (p *webPort) noteElsewhere(w http.ResponseWriter, r *http.Request) {
	var req api.ElsewhereRequest
	who, ok := p.readOperatorRequest(w, r, &req)
	if !ok || failDenied(w, p.access.Require(who, access.ToReportUse(transport.FromUTF8(req.Lock)))) {
		return
	}
	if req.Slots == nil {
		fail(w, http.StatusBadRequest, errors.New(`give the number of "slots", also if it is 0`))
		return
	}
	c := schema.NoteElsewhere{Lock: transport.FromUTF8(req.Lock), Slots: *req.Slots, For: schema.Millis(req.For), By: who.Actor()}
	err := schema.Validate(c)
	if err != nil {
		fail(w, http.StatusBadRequest, err)
		return
	}
	ctx, cancel := context.WithTimeoutCause(r.Context(), httpWait, fmt.Errorf("no answer within %v", httpWait))
	defer cancel()
	pool, err := p.storeElsewhere(ctx, c)
	if err != nil {
		p.log.Info("slots", "lock", transport.Excerpt(c.Lock), "elsewhere", c.Slots, "who", who.String(), "from", who.From, "error", err)
		failAdmin(w, err)
		return
	}
	answer(w, http.StatusOK, pool)
}

func (p *webPort) storeElsewhere(ctx context.Context, c schema.NoteElsewhere) (api.Pool, error) {
	res, err := p.node.Submit(ctx, c)
	switch {
	case err != nil:
		return api.Pool{}, fmt.Errorf("the report may or may not have arrived: %w", err)
	case res.Code == schema.Refused:
		return api.Pool{}, Refusal(res.Reason)
	}
	pool, err := p.pool(ctx, c.Lock)
	if err != nil {
		return pool, fmt.Errorf("the report has arrived, but the pool cannot be read now: %w", err)
	}
	pool.Lock = transport.ToUTF8(c.Lock)
	return pool, nil
}

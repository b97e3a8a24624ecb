package adminhttp

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/transport"
)

// listHosts answers GET /v1/hosts.
func (p *webPort) listHosts(w http.ResponseWriter, r *http.Request) {
	switch t, ok := p.visibleTable(w, r); {
	case !ok:
	case t.Format < fsm.FormatHosts:
		failNode(w, fsm.ErrFormat)
	default:
		answer(w, http.StatusOK, hosts.List(t))
	}
}

// forget answers POST /v1/forget.
func (p *webPort) forget(w http.ResponseWriter, r *http.Request) {
	var req api.ForgetRequest
	who, ok := p.readAdminRequest(w, r, &req)
	if !ok {
		return
	}
	node, ok := p.node.(interface {
		Forget(ctx context.Context, req api.ForgetRequest, by string) (api.Locks, error)
	})
	err := fsm.Validate(fsm.Forget{Origins: []fsm.Origin{{Host: transport.FromUTF8(req.Host), Boot: transport.FromUTF8(req.Boot)}}})
	switch {
	case !ok:
		err = errors.New("this node cannot forget hosts")
	case req.Host == "":
		err = errors.New(`"host" is missing: give the name of the host that is down`)
	}
	if err != nil {
		fail(w, http.StatusBadRequest, err)
		return
	}
	ctx, cancel := context.WithTimeoutCause(r.Context(), httpWait, fmt.Errorf("no answer within %v", httpWait))
	defer cancel()
	ended, err := node.Forget(ctx, req, orderedBy(who))
	if !req.DryRun {
		p.log.Info("forget", "host", transport.Excerpt(req.Host), "boot", transport.Excerpt(req.Boot), "who", who.String(), "from", who.From,
			"holds", len(ended.Holds), "waiters", len(ended.Waiters), "error", forLog(err))
	}
	if err != nil {
		failAdmin(w, err)
		return
	}
	if !req.DryRun {
		p.note(who, fsm.Note{Action: "forget", Host: transport.FromUTF8(req.Host)})
	}
	answer(w, http.StatusOK, ended)
}

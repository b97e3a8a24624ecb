package adminhttp

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// maxOrderStreams is how many requests may follow orders at the same time: one for each order
// that can be open.
const maxOrderStreams = schema.MaxOpenOrders

// orders answers GET /v1/orders[?all=1].
func (p *webPort) orders(w http.ResponseWriter, r *http.Request) {
	all, err := flag(r, "all")
	if err != nil {
		fail(w, http.StatusBadRequest, err)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), httpWait)
	defer cancel()
	list, err := p.node.Orders(ctx, all)
	if err != nil {
		failNode(w, err)
		return
	}
	answer(w, http.StatusOK, api.OrderList{Orders: list})
}

// openOrder answers POST /v1/orders. It writes one JSON object per line for each new state of the
// order. The stream ends when the order is frozen or closed. The exception is an attached order,
// which lasts only while its client is connected: its stream stays open until the order is closed.
//
// If the connection breaks before the stream ends, the node ends the order, so that the order
// cannot freeze something without the client knowing.
func (p *webPort) openOrder(w http.ResponseWriter, r *http.Request) {
	var req api.OrderRequest
	who, ok := p.readAdminRequest(w, r, &req)
	if !ok {
		return
	}
	by := who.Actor()
	select {
	case p.orderStreams <- struct{}{}:
		defer func() { <-p.orderStreams }()
	default:
		failNode(w, fmt.Errorf("%d requests already wait for orders on this node: try again later", maxOrderStreams))
		return
	}
	ctx, cancel := context.WithTimeoutCause(r.Context(), httpWait, fmt.Errorf("no answer within %v", httpWait))
	id, err := p.node.OpenOrder(ctx, req, by)
	cancel()
	asked := []any{
		"action", transport.Excerpt(req.Action), "by", by, "nodes", transport.ExcerptList(req.Nodes), "all", req.All,
		"timeout_ms", req.TimeoutMS, "within_ms", req.WithinMS, "attached", req.Attached, "fence", req.Fence,
		"who", who.String(), "from", who.From,
	}
	if err != nil {
		p.logFailure("order", err, asked)
		failAdmin(w, err)
		return
	}
	p.log.Info("order opened", append(asked, "order", id)...)
	if !p.stream(w, r, id, req.Attached) {
		p.node.AbandonOrder(id)
	}
}

// stream writes an order's states to the client, and reports whether it has written the last
// one. The last state is "closed". For an order that is not attached, it may also be "frozen".
func (p *webPort) stream(w http.ResponseWriter, r *http.Request, id uint64, attached bool) (told bool) {
	w.Header().Set("Content-Type", "application/x-ndjson")
	out := http.NewResponseController(w)
	// The read deadline is only for the request, which is complete. From now on, the server
	// reads only to notice the end of the connection.
	if out.SetReadDeadline(time.Time{}) != nil {
		return false
	}
	enc := json.NewEncoder(w)
	state := ""
	for {
		ctx, cancel := context.WithTimeout(r.Context(), watchPulse)
		o, err := p.node.FollowOrder(ctx, id, state)
		pulse := ctx.Err() != nil && r.Context().Err() == nil
		cancel()
		if extendDeadline(out) != nil {
			return false
		}
		if r.Context().Err() != nil {
			err = whyEnded(r)
		}
		switch {
		case err != nil && pulse:
			_, err = w.Write([]byte("\n"))
		case err != nil:
			_ = enc.Encode(api.Failure{Error: err.Error()}) // if this fails, the client has gone
			return false
		default:
			state = o.State
			err = enc.Encode(o)
		}
		if err != nil || out.Flush() != nil {
			return false
		}
		if view.State(state) == schema.OrderClosed || !attached && view.State(state) == schema.OrderFrozen {
			return true
		}
	}
}

// thawOrders answers POST /v1/orders/thaw.
func (p *webPort) thawOrders(w http.ResponseWriter, r *http.Request) {
	var req api.ThawRequest
	who, ok := p.readAdminRequest(w, r, &req)
	if !ok {
		return
	}
	by := who.Actor()
	if err := req.Validate(); err != nil {
		fail(w, http.StatusBadRequest, err)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), httpWait)
	defer cancel()
	list, err := p.node.Thaw(ctx, req, by)
	asked := []any{
		"action", transport.Excerpt(req.Action), "by", by, "order", req.ID, "node", transport.Excerpt(req.Node), "all", req.All,
		"who", who.String(), "from", who.From,
	}
	if err != nil {
		p.logFailure("thaw", err, asked)
		failAdmin(w, err)
		return
	}
	p.log.Info("thaw", append(asked, "ended", len(list))...)
	answer(w, http.StatusOK, api.OrderList{Orders: list})
}

// logFailure logs a request that the cluster has refused or has not answered. Without an answer,
// the outcome is unknown. The log message "order refused" has a second source: package orders
// writes it when this node refuses its own part of an order.
func (p *webPort) logFailure(what string, err error, asked []any) {
	text := what + ": no answer from the cluster"
	if no := Refusal(""); errors.As(err, &no) {
		text = what + " refused"
	}
	p.log.Warn(text, append(asked, "reason", forLog(err))...)
}

// maxLoggedError is how many bytes of an error the log shows. An error needs more room than
// transport.Excerpt gives, because it also says what to do.
const maxLoggedError = 500

// forLog shortens an error that may quote the request, and makes it printable.
func forLog(err error) error {
	if err == nil {
		return nil
	}
	text := err.Error()
	if len(text) > maxLoggedError {
		text = fmt.Sprintf("%s... (%d bytes)", strings.ToValidUTF8(text[:maxLoggedError], ""), len(text))
	}
	return errors.New(transport.Printable(text))
}

package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/freezer"
	"github.com/lockerd/lockerd/getopt"
)

// A reason says why a whole order has ended: see [api.OrderReasons]. A cause says why one of its nodes
// has thawed: see [api.OrderNode]. reasonThawed means that a user has asked for the thaw.
const (
	causeAsked   = "asked"
	causeGuard   = "guard"
	causeGone    = "gone"
	reasonThawed = "thawed"
)

// order is an order as a node reports it.
type order struct {
	api.OrderInfo
	raw json.RawMessage
}

// UnmarshalJSON also keeps the original JSON, so that --json also prints fields that this version of
// lockctl does not know.
func (o *order) UnmarshalJSON(b []byte) error {
	type fields order
	if err := json.Unmarshal(b, (*fields)(o)); err != nil {
		return err
	}
	o.raw = bytes.Clone(b)
	return nil
}

// MarshalJSON returns the JSON that the node sent, if there is any.
func (o order) MarshalJSON() ([]byte, error) {
	if o.raw != nil {
		return o.raw, nil
	}
	return json.Marshal(o.OrderInfo)
}

type orderList struct {
	Orders []order `json:"orders"`
}

// orders sends a request that is answered with orders.
func (p *program) orders(ctx context.Context, path string, query url.Values, body any) ([]order, error) {
	b, err := p.ask(ctx, path, query, body)
	var l orderList
	if err == nil {
		err = p.decode(b, &l)
	}
	return l.Orders, err
}

// endOrder ends an order. It ignores a refusal, since the order may be over already.
func (p *program) endOrder(ctx context.Context, id uint64) error {
	_, err := p.ask(ctx, "/v1/orders/thaw", nil, api.ThawRequest{ID: id})
	if errors.Is(err, errRefused) {
		return nil
	}
	return err
}

func (o *order) over() bool { return o.State == api.OrderThawing || o.State == api.OrderClosed }

// partial reports whether some node has left processes unfrozen, as --partial allows.
func (o *order) partial() bool {
	return slices.ContainsFunc(o.Nodes, func(n api.OrderNode) bool { return strings.Contains(n.Text, freezer.PartialText) })
}

func (o *order) why() string { return plain(cmp.Or(o.ReasonText, o.Reason, "no reason was given")) }

func (o *order) nodes() string {
	var all []string
	for _, n := range o.Nodes {
		all = append(all, n.Node)
	}
	return names(all)
}

// frozenUntilThaw returns nil if everything was frozen until a thaw was requested. Otherwise
// the error says what ended the freeze earlier. The order's reason alone is not enough: a
// disconnected node may have thawed by itself before the other nodes noticed. So each node's
// cause is checked too.
func (o *order) frozenUntilThaw() error {
	if o.Reason != reasonThawed {
		return fmt.Errorf("%w: order %d: %s", errThawed, o.ID, o.why())
	}
	for _, n := range o.Nodes {
		switch n.Cause {
		case causeAsked:
		case causeGuard:
			return fmt.Errorf("order %d may have %w: the guard on %s was lost or has failed", o.ID, errThawed, plain(n.Node))
		case causeGone:
			return fmt.Errorf("order %d may have %w: %s was restarted or disconnected before it reported its thaw", o.ID, errThawed, plain(n.Node))
		default:
			return fmt.Errorf("%w: order %d: %s had thawed by itself: %s", errThawed, o.ID, plain(n.Node), plain(cmp.Or(n.Cause, "no reason was given")))
		}
	}
	return nil
}

// frozenUntilRequest checks an order after a request to thaw it. It returns nil if everything
// was frozen until that request.
//
// before is the order's state just before the request. It is empty in two cases: the order was already
// closed, or it did not exist yet. byID reports whether the user gave the order's number, which rules
// out the second case.
func (o *order) frozenUntilRequest(before string, byID bool) error {
	switch {
	case o.Reason != reasonThawed, before == api.OrderThawing, before == api.OrderClosed, before == "" && byID:
		return fmt.Errorf("%w: order %d had already ended: %s", errThawed, o.ID, o.why())
	case before != api.OrderFrozen:
		return fmt.Errorf("%w: order %d was not frozen yet", errThawed, o.ID)
	case o.State != api.OrderClosed:
		return fmt.Errorf("order %d may have %w: some nodes have not reported yet whether they stayed frozen until this request", o.ID, errThawed)
	}
	return o.frozenUntilThaw()
}

// adminSocket returns the default path of lockerd's admin socket. The first rule that fits decides:
//   - $LOCKERD_ADMIN, if it has a path
//   - /run/lockerd/admin.sock for root, or if $XDG_RUNTIME_DIR is not set
//   - $XDG_RUNTIME_DIR/lockerd/admin.sock
//
// When lockerd runs as a system service, its socket is in /run, because the service's user has no
// $XDG_RUNTIME_DIR.
func adminSocket(uid int, getenv func(string) string) string {
	if v := getopt.Unquote(getenv("LOCKERD_ADMIN")); v != "" && v != "off" {
		return v
	}
	dir := getenv("XDG_RUNTIME_DIR")
	if uid == 0 || !filepath.IsAbs(dir) {
		dir = "/run"
	}
	return filepath.Join(dir, "lockerd", "admin.sock")
}

// orderStream delivers the states of an order, one for each line that the node sends.
type orderStream struct {
	orders chan order // closed when the stream ends
	err    error      // why the stream ended; valid once orders is closed
	cancel context.CancelCauseFunc
}

// openOrder sends an order and returns the stream of its states. If req.Attached is set, closing
// the stream ends the order.
func (p *program) openOrder(ctx context.Context, req api.OrderRequest, stop *interrupts) (*orderStream, error) {
	s := &orderStream{orders: make(chan order)}
	ctx, s.cancel = context.WithCancelCause(ctx)
	// The node sends the first line once the order is in the table. That needs a leader, so
	// the wait has a timeout.
	timer := time.AfterFunc(p.timeout, func() { s.cancel(fmt.Errorf("timeout after %v", p.timeout)) })
	defer timer.Stop()
	var resp *http.Response
	err := stop.do(ctx, func(wait context.Context) (err error) {
		// The context "wait" ends when stop.do returns, but the stream must stay open after that. So
		// the request uses ctx, and AfterFunc cancels ctx only if an interrupt comes during p.open.
		defer context.AfterFunc(wait, func() { s.cancel(context.Cause(wait)) })()
		resp, err = p.open(ctx, "/v1/orders", nil, req)
		return err
	})
	if err != nil {
		s.cancel(nil)
		if resp != nil {
			resp.Body.Close()
		}
		return nil, err
	}
	go func() {
		defer close(s.orders)
		defer resp.Body.Close()
		s.err = p.readLines(ctx, s.cancel, resp.Body, func(line []byte) error {
			var o order
			if err := p.decode(line, &o); err != nil {
				return err
			}
			select {
			case s.orders <- o:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
	}()
	return s, nil
}

func (s *orderStream) close() {
	s.cancel(nil)
	for range s.orders { // wait for the goroutine of openOrder to end
	}
}

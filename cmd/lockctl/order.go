package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

// reasonThawed is the reason of an order that a user has ended: see [api.OrderReasons].
const reasonThawed = "thawed"

// order is an order as a node reports it.
type order struct {
	api.OrderInfo
	raw json.RawMessage // for --json, which also prints the fields that this lockctl does not know
}

// endOrder ends an order. It ignores a refusal, since the order may be over already.
func (p *program) endOrder(ctx context.Context, id uint64) error {
	_, err := ask(ctx, p, with((*admin.Client).Thaw, api.ThawRequest{ID: id}))
	if errors.Is(err, errRefused) {
		return nil
	}
	return err
}

// partial reports whether some node has left processes unfrozen, as --partial allows.
func (o *order) partial() bool {
	return slices.ContainsFunc(o.Nodes, func(n api.OrderNode) bool { return n.Partial })
}

func (o *order) why() string { return explain.OrderEnd(o.OrderInfo) }

func (o *order) nodes() string {
	var all []string
	for _, n := range o.Nodes {
		all = append(all, n.Node)
	}
	return names(all)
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
	}
	return admin.StayedFrozen(o.OrderInfo)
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
	var states *admin.Stream[api.OrderInfo]
	err := stop.do(ctx, func(wait context.Context) (err error) {
		// The context "wait" ends when stop.do returns, but the stream must stay open after that. So
		// the request uses ctx, and AfterFunc cancels ctx only if an interrupt comes before the first answer.
		defer context.AfterFunc(wait, func() { s.cancel(context.Cause(wait)) })()
		states, err = ask(ctx, p, with((*admin.Client).Order, req))
		return err
	})
	if err != nil {
		s.cancel(nil)
		if states != nil {
			states.Close()
		}
		return nil, err
	}
	go func() {
		defer close(s.orders)
		defer states.Close()
		for {
			var o api.OrderInfo
			if o, s.err = states.Next(); s.err != nil {
				return
			}
			s.orders <- order{o, states.JSON()}
		}
	}()
	return s, nil
}

func (s *orderStream) close() {
	s.cancel(nil)
	for range s.orders { // wait for the goroutine of openOrder to end
	}
}

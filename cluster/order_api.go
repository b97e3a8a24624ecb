package cluster

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/orders"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/uplink"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// followFor is how long a server waits for the next state of an order before it answers that
// there is none yet.
const followFor = 5 * time.Second

// OpenOrder opens an order and returns its id. Either all nodes of the order carry it out, or none
// does. If the order is refused, the error is a [Refusal], which says why. After any other error,
// the cluster might still open the order. If it does, this node ends the order at once.
func (n *Node) OpenOrder(ctx context.Context, req api.OrderRequest, by string) (uint64, error) {
	c, err := orders.OpenCommand(req, by)
	if err != nil {
		return 0, err
	}
	if req.All {
		// An order for all nodes needs every server to be connected. The table cannot check that alone:
		// it does not list servers that never connected, or that were disconnected for too long.
		absent, err := n.router.absentServers(ctx)
		if err != nil {
			return 0, err
		}
		if len(absent) > 0 {
			return 0, Refusal("these nodes are disconnected: " + strings.Join(absent, ", "))
		}
	}
	switch res, err := n.submitOrder(ctx, c); {
	case err != nil:
		return 0, err
	case res.Code == schema.Refused:
		return 0, Refusal(res.Reason)
	case res.Order == 0:
		return 0, fmt.Errorf("internal error: the lock table answered %v, and no order id", res.Code)
	default:
		return uint64(res.Order), nil
	}
}

// submitOrder submits c, which opens an order. If submitOrder returns an error and the order opens all
// the same, a goroutine ends the order.
func (n *Node) submitOrder(ctx context.Context, c schema.Command) (schema.Result, error) {
	type outcome struct {
		res schema.Result
		err error
	}
	answered := make(chan outcome) // unbuffered, so that the sender knows whether the caller got the outcome
	left := make(chan struct{})
	defer close(left)
	n.life.Run(func() {
		if n.life.Context().Err() != nil {
			return
		}
		res, err := n.Submit(n.life.Context(), c)
		select {
		case answered <- outcome{res, err}:
			if err == nil {
				return
			}
		case <-left:
		}
		if err != nil {
			// The order may still open. Submit c again to learn the order's id. c has a nonce, so it
			// opens only one order.
			_ = ctxtime.Sleep(n.life.Context(), submitAgain)
			res = n.submitUntilAnswered(c)
		}
		if res.Order != 0 {
			n.AbandonOrder(uint64(res.Order))
		}
	})
	select {
	case o := <-answered:
		return o.res, o.err
	case <-ctx.Done():
		return schema.Result{}, context.Cause(ctx)
	case <-n.life.Context().Done():
		return schema.Result{}, clientport.ErrClosed
	}
}

// AbandonOrder ends an order because its requester has gone. It returns at once. The node
// retries until the cluster has answered, or until the node stops.
func (n *Node) AbandonOrder(id uint64) {
	n.life.Run(func() {
		n.submitUntilAnswered(schema.OrderEnd{Order: schema.OrderID(id), Reason: schema.OrderRequester})
	})
}

// FollowOrder waits until an order is in a later state than the given one, and returns the
// order. If the given state is "", it returns the order at once.
func (n *Node) FollowOrder(ctx context.Context, id uint64, after string) (api.OrderInfo, error) {
	for {
		o, err := n.role.follow(ctx, orderQuery{ID: id, After: after})
		switch {
		case err != nil:
			return api.OrderInfo{}, err
		case o != nil && o.ID == 0:
			return api.OrderInfo{}, Refusal(fmt.Sprintf("order %d was closed so long ago that the cluster no longer remembers it", id))
		case o != nil:
			return *o, nil
		case ctx.Err() != nil:
			return api.OrderInfo{}, context.Cause(ctx)
		}
	}
}

// orderQuery asks for an order as soon as its state is later than After.
type orderQuery struct {
	ID    uint64 `json:"id"`
	After string `json:"after,omitempty"`
}

func (srv *server) follow(ctx context.Context, q orderQuery) (*api.OrderInfo, error) {
	t := time.NewTimer(followFor)
	defer t.Stop()
	for {
		heard := srv.orders.Heard()
		var o *schema.Order
		var away map[schema.Incarnation]bool
		var now schema.Millis
		forgotten := false
		srv.replica.View(func(m *fsm.View) {
			o, away, now = m.Order(schema.OrderID(q.ID)), view.NodesAway(m), m.Now()
			forgotten = o == nil && uint64(m.Counts().Order) >= q.ID
		})
		switch {
		case forgotten:
			return &api.OrderInfo{}, nil
		case o != nil && (q.After == "" || o.State > view.State(q.After)):
			info := view.Order(o, away, now)
			return &info, nil
		}
		select {
		case <-heard:
		case <-t.C:
			return nil, nil
		case <-ctx.Done():
			return nil, nil
		case <-srv.life.Context().Done():
			return nil, clientport.ErrClosed
		}
	}
}

// Orders returns the open orders, sorted by id. If all is set, the closed orders that are
// still remembered are included.
func (n *Node) Orders(ctx context.Context, all bool) ([]api.OrderInfo, error) {
	return n.role.ListOrders(ctx, all)
}

// Thaw ends the orders that match req. It returns them when they are closed. If ctx ends
// before that, it returns their last known state. If req gives an id and there is no such
// order, the error is a [Refusal].
func (n *Node) Thaw(ctx context.Context, req api.ThawRequest, by string) ([]api.OrderInfo, error) {
	all, err := n.Orders(ctx, true)
	if err != nil {
		return nil, err
	}
	list := []api.OrderInfo{}
	for _, o := range all {
		if req.Matches(o) {
			list = append(list, o)
		}
	}
	if req.ID != 0 && len(list) == 0 {
		return nil, orders.NotFound(req, all)
	}
	for i, o := range list {
		res, err := n.Submit(ctx, schema.OrderEnd{Order: schema.OrderID(o.ID), By: by, Reason: schema.OrderThawed})
		about := []any{"order", o.ID, "action", o.Action, "asked for by", o.By, "by", by}
		switch {
		case err != nil:
			n.log.Warn("it is not known whether an order ends", append(about, "error", err)...)
			return nil, fmt.Errorf("it is not known whether order %d ends: %w (try again)%s", o.ID, err, endedBefore(list[:i]))
		case res.Code == schema.Refused:
			n.log.Warn("cannot end an order", append(about, "reason", res.Reason)...)
			return nil, Refusal(res.Reason + endedBefore(list[:i]))
		}
		n.log.Info("ending an order", about...)
	}
	for i, o := range list {
		for o.State != schema.OrderClosed.String() {
			now, err := n.FollowOrder(ctx, o.ID, o.State)
			if err != nil {
				break // not closed in time; return the last known state
			}
			o, list[i] = now, now
		}
	}
	return list, nil
}

// endedBefore completes the error of a thaw that has ended some orders. A second thaw would not judge them.
func endedBefore(ended []api.OrderInfo) string {
	if len(ended) == 0 {
		return ""
	}
	return fmt.Sprintf("; this request has ended %d of the orders already: see in lockctl orders --all whether they stayed frozen", len(ended))
}

// absentServers asks the leader, which may be this node, which servers are disconnected.
func (rt *router) absentServers(ctx context.Context) (names []string, err error) {
	err = rt.callLeader(ctx, func(own *leaderTerm, other *uplink.Link) (err error) {
		if own != nil {
			names = own.absent()
		} else {
			names, err = peerwire.Decoded[[]string](other.Ask(ctx, peerwire.AskAbsent, nil))
		}
		return err
	})
	return names, err
}

// absent returns the names of the disconnected servers in Raft's configuration.
// It reads from the table which nodes are connected. A server that is not in the table counts
// as disconnected: it has never connected, or was disconnected for too long.
func (lead *leaderTerm) absent() (list []string) {
	here := make(map[string]bool)
	lead.replica.View(func(m *fsm.View) {
		for _, node := range m.Nodes() {
			here[node.Name] = !node.Away // the latest incarnation of a name comes last
		}
	})
	names := lead.server.roster.names()
	for _, l := range lead.server.router.allLinks() {
		names[l.ID] = cmp.Or(names[l.ID], l.ServerName())
	}
	for _, s := range lead.server.raftServers() {
		if name := cmp.Or(names[string(s.ID)], string(s.ID)); !here[name] {
			list = append(list, name)
		}
	}
	return list
}

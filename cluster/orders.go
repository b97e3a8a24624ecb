package cluster

import (
	"context"
	"fmt"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/orders"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/question"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// This file passes each part of an order from the leader to its node, and there to the executor: see doc.go.

// askOrders asks the leader, which may be this node, for the states of the orders in list.
// The leader answers only after a quorum has confirmed that it still leads.
func (rt *router) askOrders(ctx context.Context, list []orders.Word) error {
	if lead := rt.leading.Load(); lead != nil {
		return lead.orderStates(ctx, list)
	}
	l := rt.leaderLink()
	if l == nil {
		return errNoLeader
	}
	got, err := peerwire.Decoded[[]orders.Word](l.Ask(ctx, peerwire.AskOrders, peerwire.MustJSON(list)))
	if err != nil {
		return err
	}
	if len(got) != len(list) {
		return peerwire.ErrGarbage
	}
	for i := range list {
		list[i].State = got[i].State
	}
	return nil
}

// orderStates fills in the states of the orders in list. If the table
// has forgotten an order, or the asking node has no open part in it, the state is OrderClosed.
func (lead *leaderTerm) orderStates(ctx context.Context, list []orders.Word) error {
	if len(list) > orders.MaxWords {
		return fmt.Errorf("%w: a node asked for %d orders at once", peerwire.ErrGarbage, len(list))
	}
	r, err := lead.readIndex(ctx)
	if err == nil {
		err = lead.replica.WaitFor(ctx, r.Index)
	}
	if err != nil {
		return err
	}
	lead.askers.Asked(list)
	lead.replica.View(func(m *fsm.View) {
		for i, w := range list {
			list[i].State = schema.OrderClosed
			if o := m.Order(w.Order); o != nil {
				if p := o.Part(w.Node); p != nil && p.State < schema.PartFailed {
					list[i].State = o.State
				}
			}
		}
	})
	return nil
}

// resendOrders sends each connected node the parts of orders that it still has to carry out.
// Earlier messages may have been lost with a connection or a leader.
func (lead *leaderTerm) resendOrders() {
	var open []*schema.Order
	lead.replica.View(func(m *fsm.View) { open, _ = m.Orders() })
	own := lead.server.pending.Incarnation()
	for _, o := range open {
		kind, waits := orders.Pending(o.State)
		for _, p := range o.Parts {
			switch {
			case !waits(p.State):
			case p.Node == own:
				lead.server.orders.Learn(o)
			default:
				lead.peers.Order(kind, o, p)
			}
		}
	}
}

// endSilentOrders ends each open order that has a silent node. A node with a part in an order must
// keep asking the leader for the order's state. It counts as silent if it has not asked for twice
// Config.OrderGrace.
func (lead *leaderTerm) endSilentOrders(ctx context.Context) {
	var open []*schema.Order
	lead.replica.View(func(m *fsm.View) { open, _ = m.Orders() })
	for _, c := range lead.askers.Silent(open, 2*lead.cfg.OrderGrace) {
		lead.log.Warn("a node no longer asks for the state of its order: ending the order", "order", c.Order, "node", c.By)
		if _, err := lead.Do(ctx, c); err != nil {
			return // the term is ending
		}
	}
}

// Types for the executor, which carries out orders on this host.
type (
	Executor  = orders.Executor
	Recoverer = orders.Recoverer
	Task      = orders.Task
	Prepared  = orders.Prepared
	TaskLocks = orders.TaskLocks
	TaskHold  = orders.TaskHold
)

func (n *Node) newOrders() *orders.Duties {
	return orders.New(orders.Config{
		Name: n.cfg.Name, Log: n.log, Context: n.life.Context(), Run: n.life.Run, Grace: n.cfg.OrderGrace, Executor: n.cfg.Executor,
		Locks:       func(by string) *TaskLocks { return &TaskLocks{Table: tableForTasks{n}, By: by} },
		Incarnation: n.pending.Incarnation, LeaderChanged: n.router.leaderChanged, Ask: n.router.askOrders, Submit: n.Submit,
	})
}

// tableForTasks is the lock table as executors use it.
type tableForTasks struct{ *Node }

func (t tableForTasks) Host() string { return t.cfg.Host }

func (t tableForTasks) Place() liveness.Place { return t.liveness.Place() }

func (t tableForTasks) Closed() bool { return t.life.Context().Err() != nil }

func (t tableForTasks) TaskHolds(ctx context.Context, q orders.HoldQuery) ([]orders.TaskHold, error) {
	a, err := t.Inquire(ctx, question.Question{Topic: question.TaskHolds, Task: q})
	return a.TaskHolds, err
}

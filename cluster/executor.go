package cluster

import (
	"context"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/orders"
	"github.com/lockerd/lockerd/cluster/internal/question"
)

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

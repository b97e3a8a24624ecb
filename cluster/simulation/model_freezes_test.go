package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// This file has orders to freeze a file system that no job uses, the model of the guard, and the promises:
// no host freezes before all are ready, the table says frozen or closed only if that is so, and every freeze ends.

// A fateFreeze is one order. Its spec is its index in fates.freezes. It needs f.mu.
type fateFreeze struct {
	hold    *holdFate // the order ends with it; may be nil
	unlucky *fateHost
	mishap  string // what happens on that host

	nodes  int // as the table has counted them
	guards []*fateGuard
	frozen time.Time // when the latest of them has frozen
	ended  time.Time
}

var mishaps = []string{"", "", "", "", "refuses", "fails", "hangs", "guard", "local"}

// freeze is lockctl fsfreeze, and the thaw when the fault's time is over.
func (b blow) freeze() {
	hosts := b.hostsOf(serverHost, agentHost)
	z := &fateFreeze{unlucky: pickOne(b.rng, hosts), mishap: pickOne(b.rng, mishaps)}
	request := api.OrderRequest{
		Action: "fsfreeze", Spec: fmt.Append(nil, len(b.freezes)), All: b.chance(3), Attached: b.chance(2),
		TimeoutMS: pickOne(b.rng, []int64{-1, 0, b.term.Milliseconds()}), WithinMS: pickOne(b.rng, []uint64{0, 3000}),
	}
	for _, h := range hosts {
		if !request.All && (h == z.unlucky || h == b.host || b.chance(4)) {
			request.Nodes = append(request.Nodes, h.name)
		}
	}
	if hasHold(b.job) && b.chance(2) {
		z.hold, request.Fence = b.job.hold(), b.job.grant.Fence
	}
	b.freezes = append(b.freezes, z)
	b.note("", "an operator orders %+v; on %s: %q", request, z.unlucky, z.mishap)
	b.onSomeNode(func(ctx context.Context, n *simNode) {
		id, err := n.OpenOrder(ctx, request, operator)
		if leader := b.leadingNode(); access.IsAgentLimit(err) && leader != nil { // the operator follows the refusal's advice
			b.locked(func() { b.reached["access limit-agents"] = true })
			id, err = leader.OpenOrder(ctx, request, operator)
		}
		if err != nil {
			return
		}
		_ = ctxtime.Sleep(b.ctx, b.lasts)
		b.submit(schema.OrderEnd{Order: schema.OrderID(id), By: operator, Reason: schema.OrderThawed})
	})
}

// freezeOf needs f.mu.
func (f *fates) freezeOf(spec []byte) *fateFreeze {
	i, _ := strconv.Atoi(string(spec))
	return f.freezes[i]
}

// fateExecutor implements cluster.Executor.
type fateExecutor struct{ host *fateHost }

func (e fateExecutor) Close() error { return nil }

func (e fateExecutor) Prepare(ctx context.Context, task cluster.Task) (cluster.Prepared, error) {
	g := &fateGuard{host: e.host, task: task}
	g.life, g.end = context.WithCancelCause(context.Background())
	e.host.locked(func() { g.order = e.host.freezeOf(task.Spec) })
	if g.order.unlucky == e.host {
		g.mishap = g.order.mishap
		_ = ctxtime.Sleep(ctx, time.Second)
	}
	if g.mishap == "refuses" {
		return nil, errors.New("the file system is not mounted")
	}
	g.lease = g.thawAfter(task.Lease, "quorum")
	e.host.locked(func() { g.order.guards = append(g.order.guards, g) })
	return g, nil
}

// fateGuard implements cluster.Prepared.
type fateGuard struct {
	host   *fateHost
	order  *fateFreeze
	task   cluster.Task
	mishap string
	lease  *time.Timer
	life   context.Context // its cause has the word of Cause
	end    context.CancelCauseFunc

	hasFrozen bool // needs f.mu
}

func (g *fateGuard) thawAfter(d time.Duration, cause string) *time.Timer {
	return time.AfterFunc(d, func() { g.end(errors.New(cause)) })
}

func (g *fateGuard) Freeze(ctx context.Context) (string, error) {
	if g.task.Timeout >= 0 {
		g.thawAfter(g.task.Timeout, "deadline")
	}
	switch g.mishap {
	case "fails":
		g.end(errors.New("failed"))
	case "hangs":
		_ = ctxtime.Sleep(ctx, 5*time.Second)
	case "guard", "local":
		g.thawAfter(2*time.Second, g.mishap)
	}
	g.host.locked(func() {
		g.hasFrozen, g.order.frozen = g.life.Err() == nil, time.Now()
		if len(g.order.guards) < g.order.nodes {
			g.host.fail("", "INCONSISTENT: %s freezes for order %d before all nodes are ready", g.host, g.task.Order)
		}
	})
	return "1 file system", g.Err()
}

func (g *fateGuard) Thaw() error {
	g.end(errors.New("asked"))
	return nil
}

func (g *fateGuard) Renew()                { g.lease.Reset(g.task.Lease) }
func (g *fateGuard) Done() <-chan struct{} { return g.life.Done() }
func (g *fateGuard) Err() error            { return context.Cause(g.life) }
func (g *fateGuard) Cause() string         { return fmt.Sprint(g.Err()) }
func (g *fateGuard) isFrozen() bool        { return g.hasFrozen && g.life.Err() == nil }

// longFreeze is the time of the warning in reference/monitoring.md.
const longFreeze = 5 * time.Minute

// isTrueLongFreeze reports whether a finding names an order that has been frozen for that long. It needs f.mu.
func (f *fates) isTrueLongFreeze(p api.Problem) bool {
	return p.Check == "freeze" && slices.ContainsFunc(f.freezes, func(z *fateFreeze) bool {
		if z.frozen.IsZero() {
			return false
		}
		isNamed := strings.HasPrefix(p.Text, fmt.Sprintf("order %d ", z.guards[0].task.Order))
		lasts := z.ended.IsZero() || time.Since(z.ended) < 2*askTime
		return isNamed && lasts && time.Since(z.frozen) >= longFreeze-tick
	})
}

// judgeOrders is called after each entry. It needs f.mu.
func (f *fates) judgeOrders(m *fsm.Machine) {
	open, closed := m.Orders()
	for _, o := range slices.Concat(open, closed) {
		z := f.freezeOf(o.Spec)
		z.nodes = len(o.Parts)
		if o.State >= schema.OrderThawing && z.ended.IsZero() {
			z.ended = time.Now()
			f.note("", "  table: order %d ends: %v %s", o.ID, o.Reason, o.Who)
		}
		allHaveFrozen := len(z.guards) == z.nodes && !slices.ContainsFunc(z.guards, func(g *fateGuard) bool { return !g.hasFrozen })
		isOverdue := func(g *fateGuard) bool { return g.isFrozen() && time.Since(z.ended) > g.task.Lease+reactionTime }
		switch {
		case o.State == schema.OrderFrozen && !allHaveFrozen:
			f.fail("", "WRONG NEWS: order %d counts as frozen, but a node has not frozen", o.ID)
		case o.State == schema.OrderClosed && slices.ContainsFunc(z.guards, (*fateGuard).isFrozen):
			f.fail("", "WRONG NEWS: order %d counts as closed, but a node is still frozen", o.ID)
		case o.State == schema.OrderThawing && slices.ContainsFunc(z.guards, isOverdue):
			f.fail("", "STUCK: order %d has ended, but a node stays frozen", o.ID)
		case o.State < schema.OrderThawing && z.hold != nil && z.hold.over:
			f.fail("", "STUCK: order %d outlasts the hold of %s", o.ID, z.hold.job)
		}
	}
}

package console

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// Limits of the lists on the first page.
const (
	topWaits   = 15
	topHolders = 3 // holders shown per lock
	topHolds   = 10
	topNodes   = 20
	topParts   = 8 // nodes shown per order
)

// verdict is the line at the top of every page.
type verdict struct {
	Red    bool
	Amber  bool        // only jobs are in trouble
	Line   api.Problem // the worst problem, or the good news
	Others some[api.Problem]
}

func verdictOf(s api.Status) verdict {
	list := s.Problems
	worst := slices.IndexFunc(list, func(p api.Problem) bool { return p.Severity == api.Critical })
	if worst < 0 && !s.Ready {
		return verdict{Red: true, Line: api.Problem{Text: "Not ready: " + cmp.Or(s.Reason, "the node gives no reason")}, Others: first(list, maxRows)}
	}
	if worst < 0 {
		worst = slices.IndexFunc(list, func(p api.Problem) bool { return p.Severity != api.Notice })
	}
	if worst < 0 {
		return verdict{Line: api.Problem{Text: "The cluster is healthy."}, Others: first(list, maxRows)}
	}
	return verdict{Red: true, Line: list[worst], Others: first(slices.Concat(list[:worst], list[worst+1:]), maxRows)}
}

// overviewPage is the body of the first page.
type overviewPage struct {
	Failures some[jobRow]
	Waits    some[waitRow]
	Standbys int // the healthy standbys, which Waits leaves out
	Orders   []orderRow
	Pauses   some[pauseRow]
	Settle   span
	Nodes    some[nodeRow]
	Charts   []chart
	Holds    some[*party]
}

type waitRow struct {
	Lock    string
	Longest span
	Waiters int
	Next    *party // the first waiter in the queue
	Holders some[*party]
	Blocked string
}

func (c *Console) overview(ctx context.Context, p *page) any {
	var holders []*party
	counted := p.table.CountedWaits()
	b := overviewPage{
		Standbys: len(p.table.Waits) - len(counted),
		Waits: p.longestQueues(counted, func(q *queue) waitRow {
			r := waitRow{Lock: q.name, Waiters: len(q.waits), Next: p.waiter(q.waits[0]), Holders: describe(q.holds, topHolders, p.holder), Blocked: p.blocked(q.name)}
			r.Longest, holders = span(p.table.Age(q.since)), append(holders, r.Holders.Rows...)
			return r
		}),
		Orders: describe(p.state.orders, schema.MaxOpenOrders, p.order).Rows,
		Nodes:  paged(p, "nodes", nodesOf(p.state), topNodes, itself),
		Holds:  describe(top(slices.Values(p.table.Holds), topHolds, func(a, b *schema.Hold) int { return cmp.Compare(b.Fence, a.Fence) }), topHolds, p.holder),
	}
	b.Failures = c.openFailures(ctx, p)
	b.Holds.More = len(p.table.Holds) - len(b.Holds.Rows)
	c.commands.fill(ctx, c.node, holders, p.Who.IsAdmin())

	pauses := view.Pauses(p.table)
	b.Settle = span(pauses.SettleMS)
	b.Pauses = paged(p, "pauses", keep(pauses.Pauses, func(v api.Pause) bool {
		return v.Scope == api.ScopeHost || p.visibility.Sees([]string{transport.FromUTF8(v.Name)})
	}), maxRows, p.pause)
	if p.Recording {
		b.Charts = c.totals.charts(time.Now())
	}
	return b
}

// longestQueues returns one page of the queues that these waiters form, the longest wait first.
func (p *page) longestQueues(waits []*schema.Wait, convert func(*queue) waitRow) some[waitRow] {
	since := longestWaits(waits)
	longerFirst := func(a, b string) int { return cmp.Or(cmp.Compare(since[a], since[b]), cmp.Compare(a, b)) }
	names := sortedPage(p, "queues", maps.Keys(since), topWaits, longerFirst, itself)
	isShown := func(lock string) bool { return slices.Contains(names.Rows, lock) }
	waits = keep(waits, func(w *schema.Wait) bool { return slices.ContainsFunc(w.Request.Locks, isShown) })
	queues := keep(queuesOf(p.part(holdsOn(p.table, isShown), waits)), func(q *queue) bool { return isShown(q.name) })
	slices.SortFunc(queues, func(a, b *queue) int { return longerFirst(a.name, b.name) })
	return some[waitRow]{Rows: describe(queues, topWaits, convert).Rows, More: names.More, Skipped: names.Skipped, Pager: names.Pager}
}

type orderRow struct {
	api.OrderInfo
	Parts some[api.OrderNode]
	Why   string
	Left  string
	Thaw  *action
}

func (p *page) order(o api.OrderInfo) orderRow {
	r := orderRow{OrderInfo: o, Parts: first(o.Nodes, topParts), Left: "no limit"}
	switch {
	case o.ReasonText != "":
		r.Why, r.Left = "ends: "+o.ReasonText, "ending"
	case o.Fence != 0:
		r.Why = fmt.Sprintf("lasts while the hold with fence %d lasts", o.Fence)
	case o.Attached:
		r.Why = "lasts while its client is connected"
	}
	if o.LeftMS != nil {
		r.Left = span(*o.LeftMS).String()
	}
	r.Thaw = p.thawButton(o)
	return r
}

type nodeRow struct {
	Name, Role, Host, Version, Note string
	Unreachable                     bool
}

// nodesOf lists the nodes: those with a problem first, then servers, then agents. st.members lacks
// dead servers, so nodesOf merges it with st.status.Servers.
func nodesOf(st *state) []nodeRow {
	members := make(map[string]api.Member, len(st.members))
	for _, m := range st.members {
		members[m.ID] = m
	}
	var list []nodeRow
	add := func(m api.Member) {
		r := nodeRow{Name: cmp.Or(m.Name, m.ID), Role: "learner", Host: cmp.Or(m.Host, m.Peer), Version: m.Version, Note: m.Note, Unreachable: m.Unreachable}
		switch {
		case m.Kind == "agent":
			r.Role = "agent"
		case m.Leader:
			r.Role = "leader"
		case m.Voter:
			r.Role = "voter"
		}
		list = append(list, r)
	}
	for _, s := range st.status.Servers {
		m, alive := members[s.ID]
		delete(members, s.ID)
		m.ID, m.Name, m.Peer, m.Voter, m.Leader = s.ID, cmp.Or(m.Name, s.Name), s.Addr, s.Voter || m.Voter, s.Leader
		// An agent's own connection may be down while the server is fine. So on an agent, a missing
		// connection makes a server unreachable only if st.members lacks that server too.
		m.Unreachable = m.Unreachable || !s.Reachable && (!alive || st.status.Role != "agent")
		if health.IsBehind(s) {
			m.Note = cmp.Or(m.Note, "has not caught up with the log (lag: "+explain.Lag(s.Lag)+")")
		}
		add(m)
	}
	for _, m := range st.members {
		if _, left := members[m.ID]; left {
			add(m)
		}
	}
	rank := func(r nodeRow) int {
		switch {
		case r.Unreachable || r.Note != "":
			return 0
		case r.Role != "agent":
			return 1
		}
		return 2
	}
	slices.SortStableFunc(list, func(a, b nodeRow) int { return cmp.Compare(rank(a), rank(b)) })
	return list
}

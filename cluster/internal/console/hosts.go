package console

import (
	"cmp"
	"context"
	"maps"
	"net/url"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// maxHosts is the number of rows in the list of hosts.
const maxHosts = 200

func hostURL(name string) string { return "/console/host?name=" + url.QueryEscape(name) }

type hostRow struct {
	api.Host
	Bad     bool
	Drained bool
	Contact string
	Advice  string // printable
	Command string // printable
	Forget  *action
}

func (p *page) host(g *hosts.Group, left hosts.Left) hostRow {
	r := hostRow{Host: g.Describe(p.table.Hosts)}
	switch r.State {
	case api.HostConnected, api.HostPolled:
		r.Contact = "now"
	case api.HostSilent:
		r.Contact = span(time.Now().UnixMilli()-r.Heard).String() + " ago"
	}
	if r.Bad = g.Record.State >= schema.HostUnwatched && r.Holds > 0; r.Bad {
		r.Forget = p.forgetButton(r.Host, g.Origins())
		if r.SelfFreeing < r.Holds {
			r.Command = explain.ForgetCommand(r.Name)
		} else {
			r.Left = left.Of(g)
			r.Advice = p.advice(explain.HostAdvice(r.Host))
		}
	}
	r.Name = transport.FromUTF8(r.Name)
	r.Drained = len(p.drainsOf(r.Name, g.Origins())) > 0
	return r
}

// hostRows returns the function that describes a host.
func (p *page) hostRows() func(*hosts.Group) hostRow {
	left := hosts.LeftIn(p.table)
	return func(g *hosts.Group) hostRow { return p.host(g, left) }
}

// hostList builds the list of hosts. By default, the worst state comes first.
func hostList(_ context.Context, p *page) any {
	groups := hosts.Groups(p.table.Hosts, p.table.Origins())
	slices.SortStableFunc(groups, func(a, b *hosts.Group) int {
		return cmp.Or(cmp.Compare(b.Record.State, a.Record.State), cmp.Compare(len(b.Tallies), len(a.Tallies)))
	})
	var by string
	by, p.Sorts = p.choose("sort", "state", "state", "name", "holds", "waiters")
	if by == "state" {
		return paged(p, "hosts", groups, maxHosts, p.hostRows())
	}
	rows := describe(groups, len(groups), p.hostRows()).Rows
	slices.SortStableFunc(rows, func(a, b hostRow) int {
		switch by {
		case "holds":
			return cmp.Compare(b.Holds, a.Holds)
		case "waiters":
			return cmp.Compare(b.Waiters, a.Waiters)
		}
		return cmp.Compare(a.Name, b.Name)
	})
	return paged(p, "hosts", rows, maxHosts, itself)
}

// hostPage is the body of a host's page.
type hostPage struct {
	Stops            some[pauseRow]
	Boots            some[hostRow]
	Holders, Waiters some[*party]
}

func (c *Console) host(ctx context.Context, p *page) any {
	groups := keep(hosts.Groups(p.table.Hosts, p.table.Origins()), func(g *hosts.Group) bool { return g.Named(p.Query) })
	here := make(map[schema.Origin]bool)
	for _, g := range groups {
		for _, o := range g.Origins() {
			here[o] = true
		}
	}
	b := hostPage{Stops: p.stops(p.drainsOf(p.Query, slices.Collect(maps.Keys(here)))), Boots: paged(p, "hosts", groups, maxRows, p.hostRows())}
	b.Holders, b.Waiters = p.sorted(
		func(h *schema.Hold) bool { return here[h.Process.Origin()] },
		func(w *schema.Wait) bool { return here[w.Request.Process.Origin()] })
	c.commands.fill(ctx, c.node, slices.Concat(b.Holders.Rows, b.Waiters.Rows), p.Who.IsAdmin())
	return b
}

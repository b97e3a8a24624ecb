// Package hosts describes the boots of hosts: as their nodes see them, as the table records them, and for
// people. Package evidence decides on their states.
package hosts

import (
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/transport"
)

// Group is one boot of a host: a node's record with the origins that the node watches, or a single
// origin that no known node watches.
type Group struct {
	Record  schema.Host
	Tallies []schema.Tally
}

// Groups assigns each origin to a group. The result is sorted by the records' origins.
func Groups(records schema.Hosts, tallies []schema.Tally) []*Group {
	return GroupsBy(records, tallies, func(r *schema.Host) bool { return r.State == schema.HostConnected })
}

// GroupsBy is Groups for a leader, which knows better than the records which nodes are connected.
func GroupsBy(records schema.Hosts, tallies []schema.Tally, connected func(*schema.Host) bool) (all []*Group) {
	byKey := make(map[string][]*Group, 2*len(records)) // a boot and a name for each
	for _, r := range records {
		if r.Node {
			g := &Group{Record: *r}
			all = append(all, g)
			for _, key := range g.place().Keys() {
				byKey[key] = append(byKey[key], g)
			}
		}
	}
	for _, u := range tallies {
		q := schema.Process{Host: u.Host, Boot: u.Boot, PID: 1}
		g := bestWatcher(byKey[liveness.KeyOf(q)], q, connected)
		if g == nil {
			g = &Group{Record: schema.Host{Origin: u.Origin}}
			if r := records.Find(u.Origin); r != nil {
				g.Record = *r
			}
			all = append(all, g)
		}
		g.Tallies = append(g.Tallies, u)
	}
	slices.SortFunc(all, func(a, b *Group) int { return a.Record.Compare(b.Record.Origin) })
	return all
}

// bestWatcher prefers a connected node, and then a node with the host name of q.
func bestWatcher(nodes []*Group, q schema.Process, connected func(*schema.Host) bool) (best *Group) {
	bestRank := -1
	for _, g := range nodes {
		rank, place := 0, g.place()
		if connected(&g.Record) {
			rank += 2
		}
		if slices.Contains(place.Hosts, q.Host) {
			rank++
		}
		if rank > bestRank && place.Has(q) {
			best, bestRank = g, rank
		}
	}
	return best
}

func (g *Group) place() liveness.Place {
	return liveness.Place{Hosts: []string{g.Record.Host, g.FullName()}, Boot: g.Record.Boot, Below: g.Record.Below}
}

// FullName returns the name that people see.
func (g *Group) FullName() string {
	if g.Record.Alias != "" {
		return g.Record.Alias
	}
	return g.Record.Host
}

// Named reports whether a typed name means the group's host, or one of its containers.
func (g *Group) Named(name string) bool {
	return g.IsHost(name) || slices.ContainsFunc(g.Tallies, func(u schema.Tally) bool { return schema.MeansHost(name, u.Host) })
}

// IsHost reports whether a typed name means the group's host itself.
func (g *Group) IsHost(name string) bool {
	return name == g.Record.Host || schema.MeansHost(name, g.FullName())
}

// Origins returns the group's origins that have claims.
func (g *Group) Origins() (list []schema.Origin) {
	for _, u := range g.Tallies {
		list = append(list, u.Origin)
	}
	return list
}

// Total adds up the tallies.
func (g *Group) Total() (sum schema.Tally) {
	for _, u := range g.Tallies {
		sum.Holds, sum.Waits, sum.Attended = sum.Holds+u.Holds, sum.Waits+u.Waits, sum.Attended+u.Attended
		sum.SelfFreeing, sum.Overdue = sum.SelfFreeing+u.SelfFreeing, sum.Overdue+u.Overdue
	}
	return sum
}

// ShortBoot names the boot for people. The whole id stays hidden, because it proves that a request
// comes from the host: see poweroff.go in package evidence.
func (g *Group) ShortBoot() string { return transport.ToUTF8(ident.ParseBoot(g.Record.Boot).Short()) }

// Describe converts the group for the HTTP API.
func (g *Group) Describe(records schema.Hosts) api.Host {
	r, sum := &g.Record, g.Total()
	d := api.Host{
		Name: transport.ToUTF8(g.FullName()), Boot: g.ShortBoot(), State: r.State.String(), Heard: int64(r.Heard),
		Holds: sum.Holds, SelfFreeing: sum.SelfFreeing, Overdue: sum.Overdue, Waiters: sum.Waits, Note: r.Note,
	}
	if !r.Node && r.State == schema.HostConnected {
		d.State = api.HostNoNode
	}
	for _, u := range g.Tallies {
		if own := records.Find(u.Origin); own != nil && own.State == schema.HostUnwatched {
			d.Unwatched += u.Bound
		}
	}
	return d
}

// List describes all hosts, with the given tallies. Of the claims, t needs only the holds of silent hosts.
func List(t schema.Table, tallies []schema.Tally) []api.Host {
	return list(t.Hosts, tallies, LeftIn(t))
}

func list(records schema.Hosts, tallies []schema.Tally, left Left) []api.Host {
	all := []api.Host{}
	for _, g := range Groups(records, tallies) {
		d := g.Describe(records)
		d.Left = left.Of(g)
		all = append(all, d)
	}
	return all
}

// InDoubt describes the hosts that have silent or unwatched holds.
func InDoubt(view func(func(*fsm.View))) []api.Host {
	var records schema.Hosts
	var tallies []schema.Tally
	left := Left{}
	view(func(m *fsm.View) {
		if slices.ContainsFunc(m.Hosts(), func(r *schema.Host) bool { return r.State >= schema.HostUnwatched }) {
			records = m.Hosts()
			tallies = slices.DeleteFunc(m.Origins(), func(u schema.Tally) bool { return hasHungUp(m, u) })
			now := m.NowAt(schema.Millis(time.Now().UnixMilli()))
			for _, u := range tallies {
				if r := records.Find(u.Origin); r != nil && r.State == schema.HostSilent && u.SelfFreeing == u.Holds {
					left.add(records, m.HoldsFrom(u.Origin), now)
				}
			}
		}
	})
	return slices.DeleteFunc(list(records, tallies, left), func(h api.Host) bool {
		return h.Unwatched == 0 && (h.State != api.HostSilent || h.Holds == 0)
	})
}

// hasHungUp reports whether an origin is silent, and all its holds are about to end by a [schema.HangUp]. A host without
// a node falls silent whenever its last program ends.
func hasHungUp(m *fsm.View, u schema.Tally) bool {
	r := m.Hosts().Find(u.Origin)
	if r == nil || r.State != schema.HostSilent || u.Bound > 0 {
		return false
	}
	for h := range m.HoldsFrom(u.Origin) {
		if h.ReturnBy() == 0 {
			return false
		}
	}
	return true
}

package hosts

import (
	"iter"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// Left has for each origin of a silent host the time until the last of its holds comes free by itself.
type Left map[schema.Origin]schema.Millis

// LeftIn returns the times for a copy of the table.
func LeftIn(t schema.Table) Left {
	left := Left{}
	left.add(t.Hosts, slices.Values(t.Holds), t.Now)
	return left
}

func (left Left) add(records schema.Hosts, holds iter.Seq[*schema.Hold], now schema.Millis) {
	for h := range holds {
		if r := records.Doubt(h); r != nil && r.State == schema.HostSilent {
			o := h.Process.Origin()
			left[o] = max(left[o], h.SilenceLeft(now))
		}
	}
}

// Of returns the longest time of a group, in milliseconds.
func (left Left) Of(g *Group) (longest int64) {
	for _, u := range g.Tallies {
		longest = max(longest, int64(left[u.Origin]))
	}
	return longest
}

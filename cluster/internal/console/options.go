package console

import (
	"cmp"
	"net/http"
	"slices"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

// option is a link to the same page with another value of one parameter.
type option struct {
	Label, URL string
	Chosen     bool
}

// choose returns the value of a parameter, and a link for each of its values.
func (p *page) choose(param, usual string, values ...string) (chosen string, links []option) {
	if chosen = p.params.Get(param); !slices.Contains(values, chosen) {
		chosen = usual
	}
	for _, v := range values {
		links = append(links, option{Label: v, URL: p.with(param, v), Chosen: v == chosen})
	}
	return chosen, links
}

// zoneOf returns the time zone that the page's script has sent, or else the node's own. A page names the
// zone that it uses.
func zoneOf(r *http.Request) *time.Location { return zoneNamed(r.Header.Get("Time-Zone"), time.Local) }

func zoneNamed(name string, otherwise *time.Location) *time.Location {
	if name != "" && name != "Local" && len(name) < 64 {
		if zone, err := time.LoadLocation(name); err == nil {
			return zone
		}
	}
	return otherwise
}

// sorted puts the matching holds and waiters in the order that the viewer has chosen, and returns one page of each.
func (p *page) sorted(hasHold func(*schema.Hold) bool, hasWait func(*schema.Wait) bool) (holders, waiters some[*party]) {
	var by string
	if p.Kind == "lock" {
		by, p.Sorts = p.choose("sort", "oldest", "oldest", "newest", "user", "host")
	} else {
		by, p.Sorts = p.choose("sort", "lock", "lock", "oldest", "newest", "user", "host")
	}
	compare := func(a, b sortKey) int {
		switch by {
		case "oldest":
			return cmp.Compare(a.since, b.since)
		case "newest":
			return cmp.Compare(b.since, a.since)
		case "user":
			return cmp.Compare(a.user, b.user)
		case "host":
			return cmp.Compare(a.host, b.host)
		}
		return cmp.Compare(a.lock, b.lock)
	}
	holders = sortedPage(p, "holds", matching(p.table.Holds, hasHold), maxRows, func(a, b *schema.Hold) int {
		return cmp.Or(compare(holdKey(a), holdKey(b)), schema.HoldsByName(a, b))
	}, p.holder)
	waiters = sortedPage(p, "waiters", matching(p.table.Waits, hasWait), maxRows, func(a, b *schema.Wait) int {
		return cmp.Or(compare(waitKey(a), waitKey(b)), schema.WaitsByRank(a, b))
	}, p.waiter)
	if holders.Skipped+len(holders.Rows) < 2 && waiters.Skipped+len(waiters.Rows) < 2 {
		p.Sorts = nil
	}
	return holders, waiters
}

type sortKey struct {
	lock, user, host string
	since            schema.Millis
}

func holdKey(h *schema.Hold) sortKey {
	return sortKey{h.Locks[0], h.UserName(), h.Process.Host, h.Granted}
}

func waitKey(w *schema.Wait) sortKey {
	return sortKey{w.Request.Locks[0], w.Request.UserName(), w.Request.Process.Host, w.Since}
}

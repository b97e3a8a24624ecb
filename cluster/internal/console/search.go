package console

import (
	"context"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/fsm/schema"
)

const (
	// separators divide the name of a lock into groups.
	separators = "/.-_:"

	maxGroups = 200
)

// searchPage is the body of the list of locks, which a text and a prefix can narrow.
type searchPage struct {
	Path             []option // the prefix, in parts
	Groups           some[group]
	Holders, Waiters some[*party]
	Past             some[string] // matching locks that have only history
	Jobs             some[jobRow]
	Records          some[pastRow]
	Nodes            some[nodeRow]
}

// group is a prefix that several locks share.
type group struct {
	Prefix, URL string
	Locks       int
}

// search builds the body of the search page. It does not search command lines, because a viewer
// could then find out their hidden arguments by trial and error.
func (c *Console) search(ctx context.Context, p *page) any {
	text, prefix := strings.ToLower(p.Query), p.params.Get("prefix")
	pid, _ := strconv.ParseInt(text, 10, 32) // 0 unless the text is a number
	has := func(s string) bool { return strings.Contains(strings.ToLower(s), text) }
	isRow := func(user string, proc schema.Process) bool { // such as "ann on w1"
		return strings.Contains(text, " ") && has(rowName(user, proc))
	}
	begins := func(name string) bool { return strings.HasPrefix(name, prefix) }
	matches := func(locks []string, owner, user, job string, proc schema.Process) bool {
		hasPID := pid != 0 && int64(proc.PID) == pid
		hasText := hasPID || slices.ContainsFunc(locks, has) || slices.ContainsFunc([]string{owner, user, job, proc.Host}, has) || isRow(user, proc)
		return hasText && slices.ContainsFunc(locks, begins)
	}
	hasHold := func(h *schema.Hold) bool { return matches(h.Locks, h.Owner, h.UserName(), h.Call.Name, h.Process) }
	hasWait := func(w *schema.Wait) bool {
		return matches(w.Request.Locks, w.Request.Owner, w.Request.UserName(), w.Request.Call.Name, w.Request.Process)
	}
	b := searchPage{Path: p.path(prefix)}
	b.Holders, b.Waiters = p.sorted(hasHold, hasWait)

	free := make(map[string]bool)
	past, ok := c.past(ctx, p, history.Query{Lock: []byte(prefix), Prefix: true, Text: []byte(p.Query), Distinct: true}, period{})
	if ok && !past.Done {
		p.noteOnce("The history has more locks than this page can list. A longer text or a prefix finds the older ones.")
	}
	for _, r := range past.records {
		for _, name := range r.Locks {
			if begins(name) && has(name) {
				free[name] = true
			}
		}
	}
	counts := make(map[string]int)
	count := func(name string) { // under the next longer prefix
		if i := strings.IndexAny(name[len(prefix):], separators); i >= 0 {
			counts[name[:len(prefix)+i+1]]++
		}
	}
	eachLock(matching(p.table.Holds, hasHold), matching(p.table.Waits, hasWait), func(name string) {
		if begins(name) {
			delete(free, name)
			count(name)
		}
	})
	for name := range free {
		count(name)
	}
	b.Past, b.Groups = sortedPage(p, "names", maps.Keys(free), maxRows, strings.Compare, itself), p.groups(counts)
	if text != "" {
		b.Jobs = c.findJobs(ctx, p, "named", history.JobQuery{Lock: []byte(prefix), Named: true, Part: []byte(p.Query)})
		b.Records, _ = c.records(ctx, p, history.Query{Lock: []byte(prefix), Prefix: true, Text: []byte(p.Query)}, period{})
		b.Nodes = paged(p, "nodes", keep(nodesOf(p.state), func(n nodeRow) bool { return has(n.Name) || has(n.Host) }), maxRows, itself)
	}
	return b
}

// path returns links to a prefix, and to the groups around it.
func (p *page) path(prefix string) (links []option) {
	const most = 16
	for end := 0; end < len(prefix); {
		size := strings.IndexAny(prefix[end:], separators) + 1
		if size == 0 || len(links) == most {
			size = len(prefix) - end
		}
		end += size
		links = append(links, option{Label: prefix[end-size : end], URL: p.with("prefix", prefix[:end]), Chosen: end == len(prefix)})
	}
	if links == nil {
		return nil
	}
	return slices.Insert(links, 0, option{Label: "all", URL: p.with("prefix", "")})
}

// eachLock calls f once for each lock of the claims. It remembers only the locks that can have several claims.
func eachLock(holds iter.Seq[*schema.Hold], waits iter.Seq[*schema.Wait], f func(name string)) {
	several := make(map[string]bool)
	for w := range waits {
		for _, name := range w.Request.Locks {
			several[name] = true
		}
	}
	for h := range holds {
		for _, name := range h.Locks {
			if h.Under() != 0 || h.ShareOf(name).Mode != schema.Exclusive {
				several[name] = true
			}
		}
	}
	for h := range holds {
		for _, name := range h.Locks {
			if !several[name] {
				f(name)
			}
		}
	}
	for name := range several {
		f(name)
	}
}

// groups returns the prefixes that several locks share.
func (p *page) groups(counts map[string]int) some[group] {
	maps.DeleteFunc(counts, func(_ string, n int) bool { return n < 2 })
	return paged(p, "groups", slices.Sorted(maps.Keys(counts)), maxGroups, func(s string) group { return group{s, p.with("prefix", s), counts[s]} })
}

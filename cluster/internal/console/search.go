package console

import (
	"context"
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
	listed := make(map[string]bool)
	matches := func(locks []string, owner, user, job string, proc schema.Process) (found bool) {
		hasPID := pid != 0 && int64(proc.PID) == pid
		if !hasPID && !slices.ContainsFunc(locks, has) && !slices.ContainsFunc([]string{owner, user, job, proc.Host}, has) && !isRow(user, proc) {
			return false
		}
		for _, name := range locks {
			if strings.HasPrefix(name, prefix) {
				listed[name], found = true, true
			}
		}
		return found
	}
	b := searchPage{Path: p.path(prefix)}
	b.Holders, b.Waiters = p.sorted(
		keep(p.table.Holds, func(h *schema.Hold) bool { return matches(h.Locks, h.Owner, h.UserName(), h.Call.Name, h.Process) }),
		keep(p.table.Waits, func(w *schema.Wait) bool {
			return matches(w.Request.Locks, w.Request.Owner, w.Request.UserName(), w.Request.Call.Name, w.Request.Process)
		}))

	var free []string
	past, ok := c.past(ctx, p, history.Query{Lock: []byte(prefix), Prefix: true, Text: []byte(p.Query), Distinct: true}, period{})
	if ok && !past.Done {
		p.noteOnce("The history has more locks than this page can list. A longer text or a prefix finds the older ones.")
	}
	for _, r := range past.records {
		for _, name := range r.Locks {
			if !listed[name] && strings.HasPrefix(name, prefix) && has(name) {
				listed[name], free = true, append(free, name)
			}
		}
	}
	slices.Sort(free)
	b.Past, b.Groups = paged(p, "names", free, maxRows, itself), p.groups(prefix, listed)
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

// groups returns the next longer prefixes of names that all begin with prefix.
func (p *page) groups(prefix string, names map[string]bool) some[group] {
	counts := make(map[string]int)
	for name := range names {
		if i := strings.IndexAny(name[len(prefix):], separators); i >= 0 {
			counts[name[:len(prefix)+i+1]]++
		}
	}
	maps.DeleteFunc(counts, func(_ string, n int) bool { return n < 2 })
	return paged(p, "groups", slices.Sorted(maps.Keys(counts)), maxGroups, func(s string) group { return group{s, p.with("prefix", s), counts[s]} })
}

package console

import (
	"fmt"
	"iter"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/lockerd/lockerd/fsm/schema"
)

// This file divides long lists into pages.

// These are the query parameters of the pages. A choice selects or orders the rows. A position says where one list
// begins, and is dropped when a choice changes.
var (
	choices   = []string{"pool", "prefix", "sort", "last", "show", "fence", "call", "job", "since", "until"}
	positions = []string{
		"holds", "waiters", "queues", "pauses", "nodes", "hosts", "groups", "names", "pools", "slots", "users", "before",
		"jobs", "jobs-failed", "jobs-other", "named", "named-failed", "named-other",
		"before-trail", "jobs-trail", "named-trail",
	}
)

// pager has the links to the other pages of a list. Each field may be empty.
type pager struct {
	Text                        string
	First, Previous, Next, Last string
}

// with returns a link to this page, with other values of some parameters. The arguments are pairs of a name and a value.
func (p *page) with(pairs ...string) string {
	params := maps.Clone(p.params)
	for pair := range slices.Chunk(pairs, 2) {
		if !slices.Contains(positions, pair[0]) {
			maps.DeleteFunc(params, func(name string, _ []string) bool { return slices.Contains(positions, name) })
		}
		params.Set(pair[0], pair[1])
	}
	maps.DeleteFunc(params, func(_ string, values []string) bool { return values[0] == "" })
	return "?" + params.Encode()
}

// start returns the index of the first row to show. A list may have shrunk since the link was made.
func (p *page) start(position string, total, size int) int {
	from, _ := strconv.Atoi(p.params.Get(position))
	return max(0, min(from, (total-1)/size*size))
}

// pager returns nil for a list that fits on one page.
func (p *page) pager(position string, total, size int) *pager {
	if total <= size {
		return nil
	}
	from := p.start(position, total, size)
	link := func(at int) string { return p.with(position, strconv.Itoa(at)) }
	g := &pager{Text: fmt.Sprintf("%d to %d of %d", from+1, min(from+size, total), total)}
	if from > 0 {
		g.First, g.Previous = link(0), link(max(from-size, 0))
	}
	if from+size < total {
		g.Next, g.Last = link(from+size), link((total-1)/size*size)
	}
	return g
}

// A list that is read from a cursor cannot be read backwards. So its links carry a trail, which has the positions of
// the earlier pages, as queries with blanks between them. A long trail forgets its beginning.

// cursorLinks returns the links to the neighbours of a page. The parameters in names say where the page begins, and next has their
// values for the next page, or is nil. The first name, with "-trail", is the parameter of the trail.
func (p *page) cursorLinks(names, next []string) (links pager) {
	trailName := names[0] + "-trail"
	link := func(values, trail []string) string {
		pairs := []string{trailName, strings.Join(trail, " ")}
		for i, name := range names {
			pairs = append(pairs, name, values[i])
		}
		return p.with(pairs...)
	}
	here, trail := url.Values{}, strings.Fields(p.params.Get(trailName))
	for _, name := range names {
		here.Set(name, p.params.Get(name))
	}
	links.First = link(make([]string, len(names)), nil)
	if last := len(trail) - 1; last >= 0 {
		there, _ := url.ParseQuery(trail[last]) // it skips a malformed pair
		links.Previous = link(describe(names, len(names), there.Get).Rows, trail[:last])
	}
	if next == nil {
		return links
	}
	trail = append(trail, here.Encode())
	for len(trail) > 0 && (len(strings.Join(trail, " ")) > schema.MaxName || len(link(next, trail)) > maxQuery) {
		trail = trail[1:]
	}
	links.Next = link(next, trail)
	return links
}

// paged is like describe, for the page of the list that the viewer has chosen.
func paged[A, B any](p *page, position string, list []A, size int, convert func(A) B) some[B] {
	from := p.start(position, len(list), size)
	rows := describe(list[from:], size, convert)
	rows.Skipped, rows.Pager = from, p.pager(position, len(list), size)
	return rows
}

// sortedPage is like paged, for elements in no order. It sorts only the rows between the page and the nearer end of the list.
// compare must find no two elements equal, or a row could be on two pages.
func sortedPage[A, B any](p *page, position string, all iter.Seq[A], size int, compare func(a, b A) int, convert func(A) B) some[B] {
	total := 0
	for range all {
		total++
	}
	from := p.start(position, total, size)
	var list []A // begins at from
	if from <= total/2 {
		list = top(all, from+size, compare)[from:]
	} else {
		list = top(all, total-from, func(a, b A) int { return compare(b, a) })
		slices.Reverse(list)
	}
	rows := describe(list, size, convert)
	rows.More, rows.Skipped, rows.Pager = total-from-len(rows.Rows), from, p.pager(position, total, size)
	return rows
}

func itself[T any](v T) T { return v }

package console

import (
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
)

// This file divides long lists into pages.

// These are the query parameters of the pages. A choice selects or orders the rows. A position says where one list
// begins, and is dropped when a choice changes.
var (
	choices   = []string{"pool", "prefix", "sort", "last", "show", "fence", "call", "job", "since", "until"}
	positions = []string{
		"holds", "waiters", "queues", "pauses", "nodes", "hosts", "groups", "names", "pools", "slots", "users", "before",
		"jobs", "jobs-failed", "jobs-other", "named", "named-failed", "named-other",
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

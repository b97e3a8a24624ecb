package console

// This file selects parts of a page's table. That table may have millions of claims, in no order, so a page
// sorts only the part that it shows.

import (
	"iter"
	"maps"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// part returns a complete table with only these claims, which the viewer may list. It sorts the two lists in place.
func (p *page) part(holds []*schema.Hold, waits []*schema.Wait) schema.Table {
	if !p.HasTable {
		return p.table
	}
	return p.visibility.Visible(p.state.outline.Table(p.table.Now, holds, waits))
}

// partOn returns the table of the claims that have one of the chosen locks.
func (p *page) partOn(chosen func(lock string) bool) schema.Table {
	return p.part(holdsOn(p.table, chosen), keep(p.table.Waits, func(w *schema.Wait) bool { return slices.ContainsFunc(w.Request.Locks, chosen) }))
}

// contended returns the table of the waiters, of the holds that they wait for or that a deadlock names, and of the jobs
// to which all these belong as steps.
func (p *page) contended() schema.Table {
	waited, wanted := longestWaits(p.table.Waits), make(map[schema.Fence]bool)
	for _, c := range p.table.Deadlocks {
		for _, l := range c.Links {
			wanted[l.Outer] = true
		}
	}
	for _, w := range p.table.Waits {
		wanted[w.Within] = true
	}
	isWaited := func(lock string) bool { _, ok := waited[lock]; return ok }
	within := make(map[schema.Fence]schema.Fence)
	for _, h := range p.table.Holds {
		if h.Within() != 0 {
			within[h.Fence] = h.Within()
		}
		if slices.ContainsFunc(h.Locks, isWaited) {
			wanted[h.Fence] = true
		}
	}
	for _, f := range slices.Collect(maps.Keys(wanted)) {
		for job := within[f]; job != 0 && !wanted[job]; job = within[job] {
			wanted[job] = true
		}
	}
	return p.part(keep(p.table.Holds, func(h *schema.Hold) bool { return wanted[h.Fence] }), slices.Clone(p.table.Waits))
}

// longestWaits returns when the longest wait for each lock began.
func longestWaits(waits []*schema.Wait) map[string]schema.Millis {
	since := make(map[string]schema.Millis)
	for _, w := range waits {
		for _, name := range w.Request.Locks {
			if known, ok := since[name]; !ok || w.Since < known {
				since[name] = w.Since
			}
		}
	}
	return since
}

func holdsOn(t schema.Table, chosen func(lock string) bool) []*schema.Hold {
	return keep(t.Holds, func(h *schema.Hold) bool { return slices.ContainsFunc(h.Locks, chosen) })
}

func isLock(name string) func(string) bool { return func(lock string) bool { return lock == name } }

// matching is like keep, but copies nothing.
func matching[T any](list []T, match func(T) bool) iter.Seq[T] {
	return func(yield func(T) bool) {
		for _, v := range list {
			if match(v) && !yield(v) {
				return
			}
		}
	}
}

// top returns the n smallest elements in order. It keeps at most twice as many in memory.
func top[T any](all iter.Seq[T], n int, compare func(a, b T) int) (head []T) {
	isFull := false // head[n-1] is a bound for the result
	for v := range all {
		if n == 0 || isFull && compare(v, head[n-1]) >= 0 {
			continue
		}
		head = append(head, v)
		if len(head) == 2*n {
			slices.SortFunc(head, compare)
			head, isFull = head[:n], true
		}
	}
	slices.SortFunc(head, compare)
	return head[:min(n, len(head))]
}

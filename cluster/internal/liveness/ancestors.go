package liveness

import (
	"slices"
	"sync"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/pidprobe"
)

// This file finds the job of a request whose environment names none. lockersh --for cannot change the environment of its
// script, and a library must not change that of its program.

const (
	maxAncestors = 32
	maxLineages  = 1024
	maxCompared  = 64 // the holds of one process
)

// lineages remembers the ancestors of recent clients, so that only the first request of a process reads /proc.
type lineages struct {
	mu    sync.Mutex
	known map[pidprobe.Process][]pidprobe.Process
}

// of returns p and its ancestors, the nearest first. It returns nil if p is no live process.
func (c *lineages) of(p pidprobe.Process) []pidprobe.Process {
	c.mu.Lock()
	list, found := c.known[p]
	c.mu.Unlock()
	if found {
		return list
	}
	list = readLineage(p)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.known == nil || len(c.known) >= maxLineages {
		c.known = make(map[pidprobe.Process][]pidprobe.Process)
	}
	c.known[p] = list
	return list
}

func readLineage(p pidprobe.Process) (list []pidprobe.Process) {
	shift, err := procfs.OwnClockShift()
	if err != nil {
		return nil
	}
	for next := p; next.PID > 0 && len(list) <= maxAncestors; {
		stat, err := procfs.Of(next.PID).Stat()
		if err != nil {
			break
		}
		next.Start = procfs.Unshift(stat.Start, shift)
		list = append(list, next)
		next.PID = stat.Parent
	}
	if len(list) == 0 || list[0] != p {
		return nil
	}
	return list
}

// HoldAbove returns the oldest hold of the outermost ancestor of p that has one, or 0. With orSelf, p counts as its own ancestor.
// It finds nothing for a process of another host or pid namespace.
func (l *Watch) HoldAbove(p schema.Process, orSelf bool) schema.Fence {
	if !l.Watching() || !l.procs.KnowsNamespaces() || p.Start == 0 || !l.place.Counts(p) || !l.hasHolds() {
		return 0
	}
	above := l.lineages.of(Probed(p))
	if !orSelf && len(above) > 0 {
		above = above[1:]
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, ancestor := range slices.Backward(above) {
		if w := l.watched[ancestor]; w != nil && len(w.fences) > 0 {
			return w.oldestHold()
		}
	}
	return 0
}

func (l *Watch) hasHolds() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.fences) > 0
}

// oldestHold is exact for up to maxCompared holds. The process must have one.
func (w *watchedProcess) oldestHold() schema.Fence {
	some := make([]schema.Fence, 0, maxCompared)
	for f := range w.fences {
		some = append(some, f)
		if len(some) == maxCompared {
			break
		}
	}
	return slices.Min(some)
}

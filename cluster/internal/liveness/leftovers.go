package liveness

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// This file tells the cluster that only an anchor keeps the hold of a dead process, and whether that process was killed.
// The checks report the leftovers of a killed process: see [schema.StandingCutShort].

const (
	// explainAfter is the delay of the first note. Most anchors close right after their process has ended, and are
	// not worth a log entry. The pause before each further try doubles, up to maxExplainPause.
	explainAfter    = time.Second
	maxExplainPause = 10 * time.Second

	lastSignal = 64 // of Linux; no other kernel tells a status
)

// An ExitStatus tells the status of one process, as a shell reports it. [pidfd.Exit] implements it.
type ExitStatus interface {
	Status(patience time.Duration) (status int, known bool)
	Close()
}

// watchStatus prepares explainAnchored for the process of a hold, if the hold has an anchor. It needs l.mu.
func (l *Watch) watchStatus(f schema.Fence) {
	w := l.fences[f]
	if l.anchors[f] != nil && w != nil && w.found && !w.dead && l.statuses[w] == nil && len(l.statuses) < maxExits {
		status := l.procs.WatchStatus(w.key)
		if status != nil {
			l.statuses[w] = status
		}
	}
}

// rewatchStatus follows a change of w.key. It needs l.mu, like closeStatus.
func (l *Watch) rewatchStatus(w *watchedProcess) {
	l.closeStatus(w)
	for f := range w.fences {
		l.watchStatus(f)
	}
}

func (l *Watch) closeStatus(w *watchedProcess) {
	if status := l.statuses[w]; status != nil {
		status.Close()
		delete(l.statuses, w)
	}
}

// explainAnchored lets users and checks see why the holds of a dead process last. The caller holds l.mu.
func (l *Watch) explainAnchored(w *watchedProcess) {
	if l.Kept == nil || len(l.anchoredHolds(w)) == 0 {
		return
	}
	text := fmt.Sprintf("processes that pid %d has left behind", w.process.PID)
	l.Run(func() {
		told := make(map[schema.Fence]schema.KeptBy)
		// Before Linux 6.15, the status is gone when the parent has reaped the process.
		kind, known := l.leftoversOf(w)
		for d, done := explainAfter, false; !done; d = min(2*d, maxExplainPause) {
			_ = ctxtime.Sleep(l.Context, d)
			if !known { // later kernels may tell it only then, and a parent can take any time
				kind, known = l.leftoversOf(w)
			}
			l.mu.Lock()
			kept, named := l.anchoredHolds(w), l.orphanNotes(w)
			l.mu.Unlock()
			if len(kept) == 0 || l.Context.Err() != nil {
				return
			}
			done = known && len(named) == 0
			for _, f := range kept {
				note := schema.KeptBy{Fence: f, Text: cmp.Or(named[f].Text, text), Kind: kind}
				if named[f].Kind == fact.KeptKilled { // a killed shepherd is no killed job, but its children do not count either
					note.Kind = fact.KeptKilled
				}
				if told[f] == note {
					continue
				}
				err := l.Kept(l.Context, note)
				if err != nil {
					done = false
					continue
				}
				told[f] = note
			}
		}
	})
}

// anchoredHolds needs l.mu.
func (l *Watch) anchoredHolds(w *watchedProcess) []schema.Fence {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(w.fences)), func(f schema.Fence) bool { return l.anchors[f] == nil })
}

// leftoversOf says how the processes count that w has left behind. final is false if a later call may know more.
// As for a command of lockersh, an exit with 128+n stands for a signal, and any other exit is the program's own decision.
func (l *Watch) leftoversOf(w *watchedProcess) (kind fact.Kept, final bool) {
	l.mu.Lock()
	exit := l.statuses[w]
	delete(l.statuses, w) // Status reads /proc, which must not delay the grants
	l.mu.Unlock()
	if exit == nil {
		return fact.KeptLeftovers, true
	}
	status, known := exit.Status(0)
	l.mu.Lock()
	defer l.mu.Unlock()
	_, isWatched := l.dead[w]
	if !known && isWatched {
		l.statuses[w] = exit
		return fact.KeptLeftovers, false
	}
	exit.Close()
	if known && isSignal(status) {
		return fact.KeptCutShort, true
	}
	return fact.KeptLeftovers, true
}

func isSignal(status int) bool { return status > 128 && status <= 128+lastSignal }

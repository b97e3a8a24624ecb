package job

import (
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
)

// This file applies the rule of jobtree.CommandEnd to a [Foreign] command. Its orphans are not our children, so a
// process counts as an orphan if its parent is not among the command's processes.

// lastWorkLook is the longest time between two looks of WorkEnded.
const lastWorkLook = 250 * time.Millisecond

// foreignWork has the facts for that rule.
type foreignWork struct {
	mu        sync.Mutex
	pipe      *WorkPipe
	succeeded func() bool // nil before UseWorkPipe
	isFlock   bool        // see UseFlock
	applies   bool        // WorkEnded has seen the command's end, and End has not begun
}

// UseWorkPipe names the work pipe that the command has inherited, which may be nil. succeeded reports whether the command
// is known to have ended with status 0. Without this call, the command counts as failed.
func (f *Foreign) UseWorkPipe(t *WorkPipe, succeeded func() bool) {
	f.work.pipe, f.work.succeeded = t, succeeded
}

// UseFlock follows UseWorkPipe, and applies the rule of [Flock] for the work that the command leaves.
func (f *Foreign) UseFlock(flock Flock) {
	f.work.isFlock = true
	f.work.pipe.Follow(flock.Locked)
}

// WorkEnded returns a channel that is closed when the command has ended, and so has the work that it has left
// behind, however it has ended: see Options.WaitSession.
func (f *Foreign) WorkEnded() <-chan struct{} {
	return closedAfter(func() {
		<-f.Ended()
		f.work.mu.Lock()
		f.work.applies = true
		f.work.mu.Unlock()
		var free jobtree.Freed
		for pause := time.Millisecond; ; {
			orphans := orphansAmong(f.descendants.find())
			// This search has begun after the last look. An orphan that has ended since may have left a new one.
			isNew := func(p process) bool { return !free.Has(p.pid, sessionOf(p.pid)) }
			if !slices.ContainsFunc(orphans, isNew) {
				return
			}
			// The kernel reports no call of setsid(2) or close(2). This look is much cheaper than a search.
			for {
				left := describe(orphans)
				free = f.free(left)
				if !hasWork(left, free) {
					break
				}
				time.Sleep(pause)
				pause = min(pause+pause/2, lastWorkLook)
			}
			time.Sleep(time.Millisecond) // a process that the host does not show must not make us spin
		}
	})
}

func orphansAmong(found []process) []process {
	return slices.DeleteFunc(slices.Clone(found), func(p process) bool { return slices.ContainsFunc(found, p.isChildOf) })
}

// describe leaves out the processes that have ended.
func describe(orphans []process) (left []jobtree.Child) {
	for _, p := range orphans {
		c := jobtree.Child{PID: p.pid, Session: sessionOf(p.pid), Shepherd: isShepherd(p.pid)}
		if stateOf(jobtree.Process{PID: p.pid, Start: p.start}) != jobtree.Gone {
			left = append(left, c)
		}
	}
	return left
}

func hasWork(left []jobtree.Child, free jobtree.Freed) bool {
	return slices.ContainsFunc(left, func(c jobtree.Child) bool { return !free.Has(c.PID, c.Session) })
}

func (f *Foreign) free(left []jobtree.Child) jobtree.Freed {
	w := &f.work
	w.mu.Lock()
	defer w.mu.Unlock()
	failed := w.succeeded == nil || !w.succeeded()
	return jobtree.CommandEnd{Session: f.session, Failed: failed, ByDescriptor: w.isFlock}.Free(left, w.pipe)
}

// spareFreed hides the processes that keep no lock from all later searches. It judges only once, because the
// child of a worker becomes an orphan when that worker is ended.
func (f *Foreign) spareFreed() {
	f.work.mu.Lock()
	applies := f.work.applies
	f.work.applies = false
	f.work.mu.Unlock()
	if applies {
		free := f.free(describe(orphansAmong(f.descendants.find())))
		f.descendants.mu.Lock()
		defer f.descendants.mu.Unlock()
		f.descendants.freed = free
	}
}

package simulation

import (
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/transport"
)

// This file has jobs that call lockersh for a lock which is in use, and the promises about their deadlocks. The outer
// job starts that call in the background, so each cycle ends by itself, which the cluster cannot know. Everything here needs f.mu.

// nesting belongs to such a call.
type nesting struct {
	outer    *fateJob
	isWarned bool     // of a deadlock
	spared   timeline // the outer job runs on the same host, so a drain lets this step pass
}

// sparedStep is the goal that a step gets its lock on a drained host.
const sparedStep = "call spared-step"

func canNest(j *fateJob) bool { return commandRuns(j) && hasHold(j) && j.parent == nil }

// nest lets one to three jobs each ask for the lock of the next one.
func (b blow) nest() {
	ring := []*fateJob{b.job}
	candidates := slices.DeleteFunc(slices.Clone(b.jobs), func(j *fateJob) bool { return !canNest(j) })
	for range b.rng.IntN(3) {
		ring = append(ring, pickOne(b.rng, candidates))
	}
	for i, outer := range ring {
		b.after(between(b.rng, 0, 2*time.Second), func() {
			if canNest(outer) && !outer.gone {
				b.callInside(outer, ring[(i+1)%len(ring)])
			}
		})
	}
}

// callInside asks for the lock of a rival, mostly in the same mode.
func (b blow) callInside(outer, rival *fateJob) {
	options := []string{lockOption}
	for _, name := range []string{"slots", "take", "fewer-slots", "shared", "all", "choice", "priority", "failover"} {
		if rival.has(name) && !b.chance(5) {
			options = append(options, name)
		}
	}
	kind, err := newHolderKind(b.fateSettings, options)
	if err != nil {
		b.t.Error(err)
		return
	}
	plan := plannedJob{lock: rival.lock, shape: singleShape, options: strings.Join(options, ","), length: time.Second, dice: b.rng.Uint64N(1000)}
	j := b.newJob(kind, plan, outer.host, nil)
	j.outer = outer
	j.request.Inside, j.request.FailOnDeadlock = []transport.Outer{{Fence: outer.grant.Fence, ID: outer.grant.ID}}, b.chance(3)
	j.request.Hooks.Deadlock = func(cycle string) { b.locked(func() { b.judgeWarning(j, cycle) }) }
	b.note("", "%s runs inside %s", j, outer)
	j.launch()
}

func (f *fates) judgeWarning(j *fateJob, cycle string) {
	f.note(j.lock, "%s is warned: %s", j, cycle)
	j.isWarned, f.reached["site deadlock"] = true, true
	if !j.mayHaveDeadlocked() {
		f.fail(j.lock, "WRONG NEWS: %s is warned of a deadlock, but has never been in a cycle", j)
	}
}

var failsOnDeadlock = excuse{lockershPage, "fail instead of waiting in a [deadlock]", func(j *fateJob, _ *holdFate) bool {
	return j.isRefusedWith(locker.ErrDeadlock) && j.request.FailOnDeadlock && j.mayHaveDeadlocked()
}}

// mayHaveDeadlocked counts each nested call whose outer job has had its hold during this call's wait.
// A call that this one overtakes in the queue waits for it too.
func (j *fateJob) mayHaveDeadlocked() bool {
	return j.isInCycle(func(call, next *fateJob) bool {
		waitsForHold := next.outer.lock == call.lock && !next.outer.hold().endedOrNow().Before(j.task.asked)
		return waitsForHold || next == j && j.overtakesCall(call)
	})
}

func (j *fateJob) overtakesCall(call *fateJob) bool {
	hasWaited := call.mayBeQueued() || !later(call.began, call.leftQueue).Before(j.task.asked)
	return hasWaited && call.lock == j.lock && j.request.Priority > call.request.Priority
}

// isInUnreportedDeadlock counts only the calls in contact for which a single hold leaves no room. One warning is enough for a cycle.
func (j *fateJob) isInUnreportedDeadlock() bool {
	return j.outer != nil && j.isInCycle(func(call, next *fateJob) bool {
		h := next.outer.hold()
		isSteady := call.isQueued() && call.undisturbed() && !call.isHeldBack(nil) && h.stands() && h.lost.IsZero() && next.outer.holds()
		return isSteady && !call.isWarned && !call.fitsBeside([]*holdFate{h})
	})
}

// isInCycle searches the nested calls. The function says whether one call waits for the outer job of the next.
func (j *fateJob) isInCycle(waitsFor func(call, next *fateJob) bool) bool {
	found := []*fateJob{j}
	for i := 0; i < len(found); i++ {
		for _, next := range j.host.allJobs {
			switch {
			case next.outer == nil || !waitsFor(found[i], next):
			case next == j:
				return true
			case !slices.Contains(found, next):
				found = append(found, next)
			}
		}
	}
	return false
}

// isTrueDeadlock reports whether a finding of lockctl status is about a deadlock that may exist.
func (f *fates) isTrueDeadlock(p api.Problem) bool {
	return p.Check == "deadlock" && slices.ContainsFunc(f.allJobs, func(j *fateJob) bool {
		hasJustLeft := time.Since(later(j.began, j.vanished)) < 2*askTime
		return j.outer != nil && (j.mayBeQueued() || hasJustLeft) && j.mayHaveDeadlocked()
	})
}

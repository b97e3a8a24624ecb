package simulation

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/holding/herd/herdtest"
)

// An excuse is a sentence of the manual that makes an exception from a promise. Everything here needs f.mu.
type excuse struct {
	page, words string
	applies     func(*fateJob, *holdFate) bool
}

func (e excuse) String() string { return fmt.Sprintf("%s: %q", e.page, e.words) }

const (
	guarantees   = "reference/guarantees.md"
	lockershPage = "reference/lockersh.md"
)

// overlapExcuses let work go on after the end of its hold.
var overlapExcuses = []excuse{
	{guarantees, "After a break, a time limit or a lease, a process may survive KILL", func(j *fateJob, h *holdFate) bool {
		return h.endedBy(fsm.CauseBroken, fsm.CauseLimit, fsm.CauseLease) && j.onlySurvivorsRun()
	}},
	{guarantees, "The job calls sudo after it has lost contact, or up to 3 s before", func(j *fateJob, h *holdFate) bool {
		untold := j.work.hasProcess(func(p *herdtest.Process, habit *habit) bool {
			return p.Barred && j.task.hindered.between(habit.born.Add(-reconnectTime), habit.born.Add(pinTime)) > 0
		})
		return j.failover && !h.Pin.Pinned && untold && j.onlySurvivorsRun() && h.endedInSilence()
	}},
	{guarantees, "Docker's engine hangs at the deadline, and the user may not signal the container", func(j *fateJob, h *holdFate) bool {
		untold := j.task.hindered.between(j.host.engineHung.Add(-reconnectTime), j.host.engineHung.Add(pinTime)) > 0
		return j.failover && !h.Pin.Pinned && j.host.engineHangs > 0 && !j.maySignalContainer() && untold && j.onlySurvivorsRun() && h.endedInSilence()
	}},
	{guarantees, "lockersh cannot run at the deadline of a failover or a lease", func(j *fateJob, h *holdFate) bool {
		return (j.lease || j.failover && !h.Pin.Pinned) && h.endedInSilence() && (j.reaper().stands() || j.work.container.isSilent())
	}},
	{guarantees, "or is cut off and misses the notice", func(j *fateJob, h *holdFate) bool {
		hasNotice := h.endedBy(fsm.CauseBroken, fsm.CauseLimit, fsm.CauseLease) || h.endedBy(fsm.CauseReplaced) && !j.request.Awaited
		missed := j.hinderedSince(h.lost)
		if h.endedBy(fsm.CauseLease) { // its own clock tells it
			missed = j.wrapper.stoodSince(h.renewed) || j.shepherd.stoodSince(h.renewed) || j.wrapper.dead
		}
		return j.library && hasNotice && missed
	}},
	{guarantees, "A job that is pinned or has no failover is broken or reaches its time limit, while lockersh is stopped or cut off", func(j *fateJob, h *holdFate) bool {
		cannotPause := !j.failover || h.Pin.Pinned
		return !j.library && cannotPause && h.endedBy(fsm.CauseBroken, fsm.CauseLimit) && j.hinderedSince(h.lost)
	}},
	{guarantees, "of a program with a client library keep its lock after its death", func(j *fateJob, h *holdFate) bool {
		tieCounts := j.wrapper.childIsTied() && h.HadTies()
		return j.library && j.wrapper.dead && (hasNode(j) && !tieCounts || j.wrapper.tiesStolen())
	}},
	{guarantees, "closes its library's connections, and then sends no ping for 14 s", func(j *fateJob, h *holdFate) bool {
		return h.reportedDead && j.wrapper.tiesStolen() && j.task.hindered.inLast(settleTime) > fateGrace
	}},
	{"guides/hosts.md", "If it is only cut off, its jobs without a failover time run beside the next ones", func(j *fateJob, h *holdFate) bool {
		return h.forgotten && (!j.failover || h.Pin.Pinned)
	}},
	bothKilled, lateMove, cloneIsReboot,
}

var (
	bothKilled = excuse{guarantees, "are both gone, and the last of them was killed", func(j *fateJob, h *holdFate) bool {
		anchored := slices.ContainsFunc(j.anchors, (*fateAnchor).isWatched) && h.reportedDead
		stranded := j.work.container.exists() && (h.Stranded() || h.Details().Outside != "" && h.reportedDead) && !h.endedBy(fsm.CauseBroken, fsm.CauseLimit, fsm.CauseLease)
		return !j.library && j.reaper() == nil && j.reaperKilled && !anchored && !stranded
	}}
	lateMove = excuse{guarantees, "the other one does not reach a server within two seconds of the report", func(j *fateJob, h *holdFate) bool {
		namesDead := h.reportedDead && j.host.processOf(h.Process).dead
		return !j.library && namesDead && h.Orphaned() != nil && j.hinderedSince(h.lost.Add(-2*time.Second))
	}}
	cloneIsReboot = excuse{guarantees, "A clone of the host starts while its original is silent", func(j *fateJob, h *holdFate) bool {
		c := j.host.clone
		if c == nil || c.cards != j.host.cards || !h.reportedDead {
			return false
		}
		met := slices.MaxFunc([]time.Time{c.booted, j.host.booted}, time.Time.Compare)
		return j.host.hindered.between(met.Add(-reconnectTime), met.Add(3*time.Second)) > 0
	}}
)

// writeExcuses let a write be pending after the end of its hold.
var writeExcuses = []excuse{
	{guarantees, "The job or its site has [accepted that risk]", func(j *fateJob, h *holdFate) bool {
		return (j.lease || j.failover && j.terms.AcceptsLateWrites) && h.endedInSilence()
	}},
	{guarantees, "lockersh has not seen its file before the contact was lost", func(j *fateJob, h *holdFate) bool {
		opened := j.work.writes.opened
		return j.failsOverUnpinned(h) && j.task.hindered.between(opened.Add(-reconnectTime), opened.Add(pinTime)) > 0
	}},
	{lockershPage, "pins the hold of a whole lock or pool, if the host has a node", func(j *fateJob, h *holdFate) bool {
		isWhole := j.request.Slots == 0 && !j.request.Shared && (j.parent == nil || len(j.grant.Slots) == 0)
		return j.failsOverUnpinned(h) && (!isWhole || !hasNode(j))
	}},
	{guarantees, "The hold is broken or reaches its time limit, or the host is forgotten", func(_ *fateJob, h *holdFate) bool {
		return (h.forgotten || h.endedBy(fsm.CauseBroken, fsm.CauseLimit)) && !h.released
	}},
	afterSync(bothKilled), afterSync(lateMove), cloneIsReboot,
}

// lossExcuses let the cluster take the lock from a job that has work left.
var lossExcuses = []excuse{
	{guarantees, "The holder is silent, and another job wants the lock", func(j *fateJob, h *holdFate) bool {
		return h.cause == fsm.CauseFailover && j.failover && j.wasSilentForTerm() && !j.deservesMoreTime()
	}},
	{guarantees, "The lease or the [time limit](#time-limits) runs out", func(j *fateJob, h *holdFate) bool {
		byOwnClock := h.released && h.endedBy(fsm.CauseLimit)
		return (h.cause == fsm.CauseLease || byOwnClock) && j.mayLoseLease() || (h.cause == fsm.CauseLimit || byOwnClock) && j.hasReachedLimit()
	}},
	{guarantees, "A user [breaks the lock]", func(_ *fateJob, h *holdFate) bool { return h.cause == fsm.CauseBroken && h.broken }},
	{guarantees, "[newer job replaces]", func(j *fateJob, h *holdFate) bool {
		return h.cause == fsm.CauseReplaced && j.request.Replace && j.hasRival(func(r *fateJob) bool { return r.request.Replace && !r.isOlderThan(j) })
	}},
	parentHasEnded,
	{guarantees, "The host is [forgotten or switched off]", func(j *fateJob, h *holdFate) bool {
		return h.forgotten && j.host.silent.inLast(settleTime) > time.Second
	}},
	{lockershPage, "to a higher priority after this time", func(j *fateJob, h *holdFate) bool {
		return h.cause == fsm.CausePreempted && j.has("preemptible") && j.hasHeldFor(fateMinRun) && j.mustMakeRoom()
	}},
	{lockershPage, "and to `lockctl drain --move`", func(j *fateJob, h *holdFate) bool {
		return h.cause == fsm.CauseDrained && (j.has("preemptible") || j.saves) && j.host.drained
	}},
}

var parentHasEnded = excuse{guarantees, "The job or reservation of a ticket ends", func(j *fateJob, _ *holdFate) bool { return j.hasLostParent() }}

// leftoverExcuses let a process outlast its job.
var leftoverExcuses = []excuse{
	{guarantees, "A command that ends by itself releases the lock", func(j *fateJob, _ *holdFate) bool {
		return j.work.endedByItself && !j.terms.WaitAll && j.work.done()
	}},
}

// daemonExcuses do the same for a daemon.
var daemonExcuses = []excuse{
	{guarantees, "A daemon, such as ssh-agent, does not keep the lock", func(j *fateJob, _ *holdFate) bool {
		return !j.terms.WaitAll && !commandLives(j) && !j.work.tree.Herd.Lost
	}},
}

// stayExcuses let a hold outlast its job, if lockctl why gives the reason.
var stayExcuses = []excuse{
	{"guides/hosts.md", "tells the cluster that a host is down", func(j *fateJob, _ *holdFate) bool {
		hadNode := slices.Contains(j.host.nodeBoots, j.wrapper.kernel.boot.ID())
		rebootUnseen := j.host.kernel != j.wrapper.kernel && (!hadNode || j.host.clone != nil)
		return j.host.kernel == nil || rebootUnseen
	}},
	{"reference/lockctl.md", "no node and no pidstatd tells the leader of the host's processes, so a killed job's lock may stay held", func(j *fateJob, h *holdFate) bool {
		couldRelease := !j.reaperKilled && !j.shepherdKilled && !j.beside && !j.began.IsZero() && h == j.hold() || j.undisturbed()
		isPolled := j.host.hasPidstatd() && j.host.boots == 1 // a pidstatd cannot tell two boots apart
		return !hasNode(j) && !isPolled && !j.has("program") && !couldRelease
	}},
	{guarantees, "Its host has no node that could sync its writes", func(j *fateJob, h *holdFate) bool {
		return h.pinnedByWrites && !hasNode(j) && (j.reaperKilled || j.shepherdKilled || !j.undisturbed())
	}},
	{"reference/libraries.md", "In these cases, the lock of an ended program stays held", func(j *fateJob, _ *holdFate) bool {
		return j.has("program") && !hasNode(j) && !j.wrapper.endWasSeen()
	}},
	{"guides/containers.md", "The container is not in that unit, and runs on. The lock then stays held", func(j *fateJob, h *holdFate) bool {
		return h.Stranded() && j.cutShort
	}},
	{"reference/checkpoint.md", "the cluster keeps it for the file, whatever happens to the hosts", func(_ *fateJob, h *holdFate) bool {
		return h.Suspended != nil
	}},
}

// guestExcuses let the cluster refuse a guest or an inner call.
var guestExcuses = []excuse{
	parentHasEnded,
	{lockershPage, "but not on a drained host. See also [stopped slots]", func(j *fateJob, _ *holdFate) bool {
		return !j.isInner() && (j.host.drained || j.hasStoppedSlots())
	}},
	{lockershPage, "A request that does not fit each lock that it names is refused", func(j *fateJob, _ *holdFate) bool {
		return j.request.Take > 0 && int(j.request.Take) > len(j.parent.grant.Slots)
	}},
}

func allExcuses() []excuse {
	all := slices.Concat(overlapExcuses, writeExcuses, lossExcuses, leftoverExcuses, daemonExcuses, stayExcuses, guestExcuses)
	slices.SortFunc(all, func(a, b excuse) int { return cmp.Compare(a.String(), b.String()) })
	return slices.CompactFunc(all, func(a, b excuse) bool { return a.words == b.words })
}

// useExcuse counts the first excuse that applies, and reports whether there is one.
func (f *fates) useExcuse(list []excuse, j *fateJob, h *holdFate) bool {
	i := slices.IndexFunc(list, func(e excuse) bool { return e.applies(j, h) })
	if i >= 0 {
		f.reached[list[i].String()] = true
	}
	return i >= 0
}

// onlySurvivorsRun reports whether no signal of lockersh can stop the work that still runs.
func (j *fateJob) onlySurvivorsRun() bool {
	c := j.work.container
	stoppable := j.work.hasProcess(func(p *herdtest.Process, _ *habit) bool { return p.Runs() && !p.Barred })
	return !j.library && !stoppable && (!c.exists() || c.paused || j.engineTrouble())
}

func (j *fateJob) failsOverUnpinned(h *holdFate) bool {
	return !j.has("files") && !h.pinnedByWrites && j.failover && h.endedInSilence()
}

// forgetTime is how long the table may keep the request of a job that has been killed.
const forgetTime = 90 * time.Second

// mustMakeRoom reports whether the waiters with a higher priority need the job's slots, and no newer job could spare its own.
func (j *fateJob) mustMakeRoom() bool {
	size := func(r *fateJob) int { return int(cmp.Or(r.request.Take, fateSlots)) }
	isRival := func(r *fateJob) bool { return r != j && r.lock == j.lock && r.parent == nil }
	urgent, staying := 0, size(j)
	for _, r := range j.host.allJobs {
		mayBeQueued := r.waits() || r.began.IsZero() && !r.undisturbed() && !r.endedBefore(time.Now().Add(-forgetTime))
		if isRival(r) && r.request.Priority > j.request.Priority && mayBeQueued {
			urgent += size(r)
		}
	}
	for _, h := range j.host.holds {
		if !h.stands() || !isRival(h.job) || h.Ending != nil || !h.lost.IsZero() {
			continue
		}
		staying += size(h.job)
		couldSpare := h.Details().Ripe && h.job.request.Priority <= j.request.Priority && size(h.job) == size(j)
		if couldSpare && h.Fence > j.fence() && size(j) < fateSlots {
			return false
		}
	}
	return urgent > 0 && (urgent+staying > fateSlots || j.hasStoppedSlots())
}

// hasStoppedSlots reports whether an operator has ever stopped a slot of the job's pool.
func (j *fateJob) hasStoppedSlots() bool {
	return slices.ContainsFunc(j.host.unpauses, func(c fsm.Command) bool {
		slots, _ := c.(fsm.UnpauseSlots)
		return slots.Lock == j.lock
	})
}

// wasSilentForTerm allows for the age of the last renewal, and for the time to reconnect.
func (j *fateJob) wasSilentForTerm() bool {
	term := j.terms.Failover
	return j.task.silent.inLast(reconnectTime) > 0 && j.task.silent.inLast(2*term) >= term*3/4-reconnectTime
}

// deservesMoreTime reports whether each waiter has only just come, or has just returned from the same outage.
func (j *fateJob) deservesMoreTime() bool {
	renewed, term := j.hold().renewed, j.terms.Failover
	return j.parent == nil && !j.hasRival(func(r *fateJob) bool {
		isNew := time.Since(r.task.asked) < 2500*time.Millisecond
		wasAway := r.task.asked.Before(renewed) && r.task.cutOff.since(renewed) >= term && r.task.cutOff.inLast(term*7/10) > 0
		wasWitness := r.task.cutOff.between(renewed, renewed.Add(term)) < term/4 // a drain may have delayed its grant
		return !r.endedBefore(renewed) && !isNew && (!wasAway || wasWitness)
	})
}

func (j *fateJob) mayLoseLease() bool {
	abandoned := !j.wrapper.lives() // the shepherd gives a lease no more time
	return j.lease && (abandoned || j.task.hindered.inLast(2*j.terms.Lease) >= j.terms.Lease/5)
}

func (j *fateJob) hasReachedLimit() bool {
	return j.has("hold") && j.hasHeldFor(j.request.HoldLimit)
}

// hasHeldFor allows for the drift of clocks. The table counts from its grant, of which a job that is cut off hears late.
func (j *fateJob) hasHeldFor(d time.Duration) bool {
	return max(j.wrapper.kernel.uptime()-j.grant.Since, time.Since(j.hold().granted)) >= d*9/10
}

func (j *fateJob) hasLostParent() bool {
	p := j.parent
	return p != nil && (p.ended || !p.hold().lost.IsZero() || p.hasLostParent())
}

func TestExcusesOfFatesAreInTheManual(t *testing.T) {
	for _, e := range allExcuses() {
		text, err := os.ReadFile("../../docs/" + e.page)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(strings.Join(strings.Fields(string(text)), " "), e.words) {
			t.Errorf("the manual no longer has %v; change or delete that excuse", e)
		}
	}
}

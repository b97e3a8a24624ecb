package simulation

import (
	"cmp"
	"fmt"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/holding/jobtree/jobtreetest"
	"github.com/lockerd/lockerd/transport"
)

// An excuse is a sentence that makes an exception from a promise. It has the conditions and the times of
// that sentence, and an entry in nearCases. Everything here needs f.mu.
type excuse struct {
	// source has the words. It is a page below docs/, such as "guides/pools.md". If excusesByHarm allows that, it may
	// be a Go file with the words in a comment, such as "../../fsm/round.go".
	source, words string
	applies       func(*fateJob, *holdFate) bool
}

func (e excuse) String() string { return fmt.Sprintf("%s: %q", e.source, e.words) }

func (e excuse) quotesManual() bool { return strings.HasSuffix(e.source, ".md") }

// A harm is the worst outcome that an excuse lets pass.
type harm string

// Users must be able to read of the first three harms, so their excuses quote the manual.
const (
	harmOverlap   harm = "an overlap"
	harmLoss      harm = "a loss"
	harmStuckLock harm = "a stuck lock"
	harmMinor     harm = "less" // such as a wait, a refusal, or another status; its excuses may quote a comment
)

// A charge has what the judge is about to hold against a job. Each list of excuses reads its own field.
type charge struct {
	refusal error
	status  int
	target  target
	passed  *fateJob    // an earlier waiter
	ran     *fateJob    // an earlier run
	newer   *fateJob    // a later request
	holds   []*holdFate // of others, beside which the request is judged

	earlier, later []*fateJob // the user's other calls of the same job
	hasNotice      bool       // lockctl status says that some holds are unwatched
	shown          api.Hold   // as lockctl why shows the job's hold
}

// A target is the part of a job that its holder ends.
type target int

const (
	commandOrProgram target = iota // or its container
	restOfJob
)

const (
	guarantees     = "reference/guarantees.md"
	evidencePage   = "design/evidence.md"
	lockershPage   = "reference/lockersh.md"
	statusesPage   = "reference/exit-statuses.md"
	lockctlPage    = "reference/lockctl.md"
	checkpointPage = "reference/checkpoint.md"
)

// reactionTime is how long a job in contact may take to hear of a loss, and to act on it.
const reactionTime = 3 * time.Second

// overlapExcuses let work go on after the end of its hold. One of them must apply for as long as it does.
var overlapExcuses = []excuse{
	{guarantees, "After a break, a time limit or a lease, a process may survive KILL", func(j *fateJob, h *holdFate) bool {
		if !j.onlySurvivorsRun() {
			return false
		}
		waited := h.hasHadItsNotice() || h.released && j.hasAwaitedSurvivors(h)
		hasExpired := j.lease && j.late() // by its own clock; after an earlier loss, that is no news
		isGivenUp, isOverrun := h.endedByOwnLimit() && waited, h.endedBy(schema.CauseBroken) && h.hasHadItsNotice()
		return h.endedBy(schema.CauseLease) || hasExpired || isGivenUp || isOverrun
	}},
	{guarantees, "The job calls sudo after it has lost contact, or up to 3 s before", func(j *fateJob, h *holdFate) bool {
		untold := j.work.hasProcess(func(p *jobtreetest.Process, habit *habit) bool { return p.Barred && j.couldNotPin(habit.born, h) })
		lingered := h.endedBy(schema.CauseFailover) && !h.Pin.Pinned // it stays for its guests, and may be released meanwhile
		hasFailedOver := h.hasFailedOver() || lingered
		return hasFailedOver && untold && j.onlySurvivorsRun()
	}},
	{guarantees, "Docker's engine hangs at the deadline, and the user may not signal the container", func(j *fateJob, h *holdFate) bool {
		outOfReach := j.host.engineHangs > 0 && !j.maySignalContainer() && j.work.container.exists()
		return h.hasFailedOver() && outOfReach && j.couldNotPin(j.host.engineHung, h) && j.onlySurvivorsRun()
	}},
	cannotRun,
	{guarantees, "works on after the end of its [notice](libraries.md#notice), or is cut off and misses the notice", func(j *fateJob, h *holdFate) bool {
		replaced := h.endedBy(schema.CauseReplaced) && !j.request.Awaited
		hasNotice := h.isBroken() || h.endedByOwnLimit() || replaced
		missesNotice := hasNotice && h.hasHadItsNotice() && j.couldNotFollow(&j.task.hindered, h.toldToEnd())
		missesLease := h.endedBy(schema.CauseLease) && j.couldNotFollow(&j.task.stood, h.renewed.Add(j.terms.Lease*8/10)) // its own clock tells it
		return j.library && (missesNotice || missesLease)
	}},
	{"reference/libraries.md", "The program's own release, and the end of a lease, free the lock in any case", func(j *fateJob, h *holdFate) bool {
		return j.library && j.wrapper.dead && h.endedBy(schema.CauseLease)
	}},
	{guarantees, "A job that is pinned or has no failover is broken or reaches its time limit, while lockersh is stopped or cut off", func(j *fateJob, h *holdFate) bool {
		cannotPause := !j.failover || h.Pin.Pinned
		hasCause := h.isBroken() || h.endedByOwnLimit()
		leaseIsOver := j.lease && time.Since(h.renewed) >= j.terms.Lease
		return !j.library && cannotPause && hasCause && !leaseIsOver && h.hasHadItsNotice() && j.couldNotFollow(&j.task.hindered, h.toldToEnd())
	}},
	{guarantees, "of a program with a client library keep its lock after its death", func(j *fateJob, h *holdFate) bool {
		tieCounts := j.wrapper.childIsTied() && h.HadTies()
		isUnseen := hasNode(j) && !tieCounts || j.wrapper.tiesStolen()
		return j.library && j.wrapper.dead && isUnseen
	}},
	{guarantees, "Under the rule, work that no pause stops runs on", func(j *fateJob, h *holdFate) bool {
		return j.ruled && h.hasFailedOver() && j.onlySurvivorsRun()
	}},
	{guarantees, "Under the rule, a program or a script works on because it cannot act on its warning", func(j *fateJob, h *holdFate) bool {
		warned := h.renewed.Add(j.terms.Failover * 3 / 4)
		isLeftAlone := j.wrapper.dead || j.beside && j.shepherd.dead
		cannotAct := isLeftAlone || j.couldNotFollow(&j.task.stood, warned)
		return j.ruled && j.library && h.hasFailedOver() && cannotAct
	}},
	closedTies,
	{"guides/stuck.md", "If it is only cut off, its jobs without a failover time run beside the next ones", func(j *fateJob, h *holdFate) bool {
		return h.forgotten && (!j.failover || h.Pin.Pinned)
	}},
	{lockershPage, "That call ends with the outer job", func(j *fateJob, _ *holdFate) bool {
		return j.isInner() && j.parent.overlapped && j.parent.works()
	}},
	bothKilled, lateMove, cloneIsReboot,
}

// pingPatience is the time of closedTies.
const pingPatience = 14 * time.Second

var (
	// lockersh keeps a deadline with two of its processes: the reaper stops the command, and the relay stops the
	// container. Each is excused only for its own part. A job in contact pins its hold while the relay is silent.
	cannotRun = excuse{guarantees, "lockersh cannot run at the deadline of a failover or a lease", func(j *fateJob, h *holdFate) bool {
		w, byLease := &j.work, j.lease && h.endedInSilence()
		if j.library || !h.hasFailedOver() && !byLease {
			return false
		}
		commandRuns := w.hasProcess(func(p *jobtreetest.Process, _ *habit) bool { return p.Runs() && !p.Barred && !p.Relays })
		containerRuns := w.container.exists() && !w.container.paused
		relayStands := w.container.isSilent() && (byLease || j.couldNotPin(w.troubled.began(), h))
		reaperStands := j.reaper().stands()
		commandIsExcused, containerIsExcused := !commandRuns || reaperStands, !containerRuns || relayStands
		isStopped := reaperStands || relayStands
		return isStopped && commandIsExcused && containerIsExcused
	}}
	closedTies = excuse{evidencePage, "A program without a node closes its library's connections, and then sends no ping for 14 s", func(j *fateJob, h *holdFate) bool {
		closed, t := j.wrapper.stolenAt, j.task
		lacksNode := !hasNode(j) || j.host.hindered.affects(t.asked, h.endedOrNow())
		patience := pingPatience
		if j.wrapper.hasHungUp || t.unreachable.affects(closed, h.endedOrNow()) { // the simulation's --hangup-grace is shorter than that
			patience = fateGrace
		}
		return j.wrapper.tiesStolen() && lacksNode && h.reportedDead && t.hindered.divide(closed, h.endedOrNow()).longestAffected >= patience
	}}
	bothKilled = excuse{evidencePage, "are both gone, and the last of them was killed", func(j *fateJob, h *holdFate) bool {
		anchored := slices.ContainsFunc(j.anchors, (*fateAnchor).isWatched) && h.reportedDead
		isNoted := h.Stranded() || h.Details().Outside != "" && h.reportedDead
		stranded := j.work.container.exists() && isNoted && !h.endedBy(schema.CauseBroken, schema.CauseLimit, schema.CauseLease)
		isFreed := h.Stranded() && h.metBreak // at once, and with the cause of an earlier notice
		mayEnd := isFreed || !stranded && j.hasOrdinaryEnd(h)
		return !j.library && j.reaper() == nil && j.reaperKilled && !anchored && mayEnd
	}}
	lateMove = excuse{evidencePage, "the other one does not reach a server within two seconds of the report", func(j *fateJob, h *holdFate) bool {
		namesDead := h.reportedDead && !j.host.processOf(h.Process).lives()
		return !j.library && namesDead && h.orphaned && j.task.hindered.affects(h.lost.Add(-2*time.Second), h.endedOrNow())
	}}
	cloneIsReboot = excuse{evidencePage, "A clone of the host starts while its original is silent", func(j *fateJob, h *holdFate) bool {
		c := j.host.clone
		if c == nil || c.cards != j.host.cards || !h.reportedDead {
			return false
		}
		met := later(c.booted, j.host.booted)
		return j.host.hindered.affects(met, met.Add(3*time.Second))
	}}
)

// writeExcuses let a write be pending after the end of its hold.
var writeExcuses = []excuse{
	{guarantees, "The job or its site has [accepted that risk]", func(j *fateJob, h *holdFate) bool {
		accepts := j.lease || j.failover && j.terms.AcceptsLateWrites
		expired := h.endedBy(schema.CauseLease) && !h.released // by its own clock, so lockersh has stopped waiting
		isOver := h.endedInSilence() || expired
		return accepts && isOver
	}},
	{guarantees, "lockersh has not seen its file before the contact was lost", func(j *fateJob, h *holdFate) bool {
		return j.failsOverUnpinned(h) && j.couldNotPin(j.work.writes.opened, h)
	}},
	{guarantees, "The hold is broken or reaches its time limit, or the host is forgotten, while the file server is out of reach", func(j *fateJob, h *holdFate) bool {
		isDue := h.endedBy(schema.CauseBroken, schema.CauseLimit) && h.hasHadItsNotice()
		hasCause := h.forgotten || isDue
		return hasCause && !h.released && j.pending.hasBeenSo(h.ended)
	}},
	{guarantees, "and writes that are already under way still arrive", func(j *fateJob, _ *holdFate) bool { return j.missedDeadline }},
	{guarantees, "In the following cases, old work can run beside the next job", func(j *fateJob, h *holdFate) bool {
		return j.overlapped && !j.pending.hasBeenSo(h.ended) // the excused work has made the write
	}},
	afterSync(bothKilled), afterSync(lateMove), cloneIsReboot,
}

// afterSync limits an excuse. If --files has pinned the hold, it covers only the writes of processes that outlive the sync.
func afterSync(e excuse) excuse {
	applies := e.applies
	e.applies = func(j *fateJob, h *holdFate) bool {
		needsSync := j.has("files") && h.pinnedByWrites && h.cause == schema.CauseProcessGone
		isSettled := !needsSync || j.work.writes.synced || j.host.clone != nil
		return applies(j, h) && isSettled
	}
	return e
}

// lossExcuses let the cluster take the lock from a job that has work left.
var lossExcuses = []excuse{
	{guarantees, "The holder is silent, and another job wants the lock", func(j *fateJob, h *holdFate) bool {
		return h.cause == schema.CauseFailover && j.failover && j.wasSilentForTerm() && !j.deservesMoreTime(j)
	}},
	{guarantees, "the whole time starts again when the first of them returns", func(j *fateJob, h *holdFate) bool {
		term := j.terms.Failover // the table has not relied on that return at once, because the operator held the waiter back
		from, to := h.renewed.Add(term/2), later(h.renewed.Add(term), time.Now().Add(-term))
		return j.failsOverTo(h, func(r *fateJob) bool {
			isHeldBack := r.host.drained.wasSo(from, time.Now()) || r.hasHadPoolLimit(from)
			return isHeldBack && r.task.cutOff.between(from, to) < to.Sub(from)
		})
	}},
	{guarantees, "If no job was waiting, the first request leaves the holder 3 to 6 s to return. Even `--try`", func(j *fateJob, h *holdFate) bool {
		const headStart = 2500 * time.Millisecond
		return j.failsOverTo(h, func(r *fateJob) bool { // it was never a waiter, however long its way to the cluster has taken
			return r.request.Try && time.Since(r.task.asked) >= headStart && r.task.cutOff.inLast(headStart) == 0
		})
	}},
	{guarantees, "The lease or the [time limit](#time-limits) runs out", func(j *fateJob, h *holdFate) bool {
		isReleased := h.released || j.releases && h.cause == schema.CauseOwner // such a hold stays for its guests
		endsBy := func(c schema.Cause) bool { return h.cause == c || isReleased && h.endedBy(c) }
		leaseEnds, limitEnds := endsBy(schema.CauseLease) && j.mayLoseLease(), endsBy(schema.CauseLimit) && j.hasReachedLimit()
		return leaseEnds || limitEnds
	}},
	{guarantees, "A user [breaks the lock]", func(_ *fateJob, h *holdFate) bool { return h.cause == schema.CauseBroken && h.broken }},
	{guarantees, "[newer job replaces]", func(j *fateJob, h *holdFate) bool {
		return h.cause == schema.CauseReplaced && j.request.Replace && j.hasRival(func(r *fateJob) bool { return r.request.Replace && !r.isOlderThan(j) })
	}},
	parentHasEnded, isReclaimed,
	{guarantees, "The host is [forgotten or switched off]", func(j *fateJob, h *holdFate) bool {
		return h.forgotten && j.hostSilence().divideLast(settleTime).longestAffected > shortestRecovery+time.Second
	}},
	{lockershPage, "to a higher priority after this time", func(j *fateJob, h *holdFate) bool {
		return h.cause == schema.CausePreempted && j.has("preemptible") && j.hasHeldFor(fateMinRun) && j.mustMakeRoom()
	}},
	{lockershPage, "and to `lockctl drain --move`", func(j *fateJob, h *holdFate) bool {
		givesWay := j.has("preemptible") || j.saves
		return h.cause == schema.CauseDrained && givesWay && j.host.drained.wasSo(h.lost, h.lost)
	}},
	{lockershPage, "an administrator has [saved the job]", func(j *fateJob, h *holdFate) bool { return j.saved && h.endedBySuspension }},
}

var parentHasEnded = excuse{guarantees, "The job or reservation of a ticket ends", func(j *fateJob, _ *holdFate) bool { return j.hasLostParent() }}

// endingExcuses let a holder end work whose hold has had no notice.
var endingExcuses = []excuse{
	{lockershPage, "A signal to the pid that `lockctl locks` now shows reaches the remaining processes", func(j *fateJob, _ *holdFate) bool {
		return j.signalled
	}},
	{guarantees, "The same applies if lockersh is killed", func(j *fateJob, _ *holdFate) bool {
		return j.cutShort && j.charge.target == commandOrProgram
	}},
	{lockershPage, "end its other processes instead of waiting for them", func(j *fateJob, _ *holdFate) bool {
		command := j.work.habits[jobtreetest.Command]
		reportsSignal := command != nil && command.exited && command.status > 128
		hasLostRunner := j.saves && !commandLives(j)
		isCutShort := j.cutShort || reportsSignal || hasLostRunner
		return isCutShort && j.jobTreeTerms().Rest != jobtree.AwaitRest
	}},
	{lockershPage, "You can cancel a paused job", func(j *fateJob, _ *holdFate) bool {
		isBeingKilled := j.cutShortInPause && j.work.tree.Rules.Aborted // the grace of sudo can outlast the pause
		isPaused := j.failover && j.late() || j.work.outerPause
		return j.cutShort && (isPaused || isBeingKilled)
	}},
	{lockershPage, "A lease kills the job in every longer outage", func(j *fateJob, _ *holdFate) bool { return j.mayLoseLease() }},
	{guarantees, "So an outage of more than half of that time can stop programs and scripts", func(j *fateJob, _ *holdFate) bool {
		return j.isWarnedByRule()
	}},
	{lockershPage, "lose the lock when it has been held for this time", func(j *fateJob, _ *holdFate) bool { return j.hasReachedLimit() }},
}

// daemonExcuses let a daemon outlast its job. No other process may.
var daemonExcuses = []excuse{
	{guarantees, "After an ordinary end, a daemon of any age keeps no lock", func(j *fateJob, _ *holdFate) bool {
		return j.work.endedByItself && !j.terms.WaitAll && j.work.done()
	}},
	{guarantees, "A daemon, such as ssh-agent, does not keep the lock", func(j *fateJob, _ *holdFate) bool {
		return !j.terms.WaitAll && j.work.commandEnded.Sub(j.began) >= jobtree.DaemonAge && !j.work.tree.Rules.Lost
	}},
	{guarantees, "The job has started a daemon that lockersh may not signal", func(j *fateJob, _ *holdFate) bool {
		h := &j.work.tree.Rules
		mustEnd := h.Lost || h.Aborted || h.Expired
		return j.work.shape == rootDaemonShape && !j.terms.WaitAll && mustEnd
	}},
}

// stayExcuses let a hold outlast its job, if lockctl why gives the reason.
var stayExcuses = []excuse{
	{guarantees, "The lock is reserved", func(j *fateJob, h *holdFate) bool {
		return h.IsReservation() && j.reserves() && !j.undisturbed()
	}},
	{"guides/stuck.md", "tells the cluster that a host is down", func(j *fateJob, _ *holdFate) bool {
		hadNode := slices.Contains(j.host.nodeBoots, j.wrapper.kernel.boot.ID())
		rebootUnseen := j.host.kernel != j.wrapper.kernel && (!hadNode || j.host.clone != nil)
		return j.host.kernel == nil || rebootUnseen
	}},
	{lockctlPage, "no node and no pidstatd tells the leader of the host's processes, so a killed job's lock may stay held", func(j *fateJob, h *holdFate) bool {
		hasReleaser := !j.reaperKilled && !j.shepherdKilled && !j.beside && !j.began.IsZero() && h == j.hold()
		isPolled := j.host.hasPidstatd() && j.host.boots == 1 && j.namespace() == "" // a pidstatd cannot tell two boots apart
		return !hasNode(j) && !isPolled && !j.has("program") && !hasReleaser && !j.undisturbed()
	}},
	{guarantees, "Its host has no node that could sync its writes", func(j *fateJob, h *holdFate) bool {
		couldNotRelease := j.reaperKilled || j.shepherdKilled || !j.undisturbed()
		awaitsSync := h.pinnedByWrites || h.Facts().Writes.KeepLock()
		return awaitsSync && !hasNode(j) && couldNotRelease
	}},
	{"reference/libraries.md", "In these cases, the lock of an ended program stays held", func(j *fateJob, _ *holdFate) bool {
		return j.has("program") && !hasNode(j) && !j.wrapper.endWasSeen()
	}},
	{"guides/containers.md", "The container is not in that unit, and runs on. The lock then stays held", func(j *fateJob, h *holdFate) bool {
		return h.Stranded() && j.cutShort
	}},
	{checkpointPage, "the cluster keeps it for the file, whatever happens to the hosts", func(j *fateJob, h *holdFate) bool {
		return h.Suspended != nil && (j.saved || j.moved) // a restart that fails leaves the lock with the file
	}},
}

// excusesByHarm has every list of excuses. An excuse that is in several lists must meet the rule of each.
func excusesByHarm() map[harm][]excuse {
	return map[harm][]excuse{
		harmOverlap:   slices.Concat(overlapExcuses, writeExcuses, daemonExcuses, survivorExcuses),
		harmLoss:      slices.Concat(lossExcuses, endingExcuses),
		harmStuckLock: slices.Concat(stayExcuses, engineExcuses, unseenHoldExcuses),
		harmMinor: slices.Concat(cancelExcuses, orphanExcuses, refusalExcuses, passExcuses, waitExcuses, statusExcuses, resultExcuses,
			capExcuses, repeatExcuses, newestExcuses, delayExcuses, unseenEndExcuses, alarmExcuses),
	}
}

// allExcuses returns each excuse once, as its first list has it.
func allExcuses() (all []excuse) {
	byHarm := excusesByHarm()
	for _, h := range slices.Sorted(maps.Keys(byHarm)) {
		all = append(all, byHarm[h]...)
	}
	slices.SortStableFunc(all, func(a, b excuse) int { return cmp.Compare(a.String(), b.String()) })
	return slices.CompactFunc(all, func(a, b excuse) bool { return a.words == b.words })
}

// useExcuse counts the first excuse that applies, and reports whether there is one.
func (f *fates) useExcuse(list []excuse, j *fateJob, h *holdFate) bool {
	i := slices.IndexFunc(list, func(e excuse) bool { return e.applies(j, h) })
	if i >= 0 {
		f.reached[list[i].words] = true
	}
	return i >= 0
}

// demandExcuse fails the run unless an excuse applies.
func (f *fates) demandExcuse(list []excuse, j *fateJob, h *holdFate, format string, args ...any) {
	excused := f.useExcuse(list, j, h)
	if !excused {
		f.fail(j.lock, format, args...)
	}
}

// onlySurvivorsRun reports whether no signal of lockersh can stop the work that still runs. sudo itself does no work.
func (j *fateJob) onlySurvivorsRun() bool {
	c := j.work.container
	stoppable := j.work.hasProcess(func(p *jobtreetest.Process, _ *habit) bool { return p.Runs() && !p.Barred && !p.Relays })
	containerIsStoppable := c.exists() && !c.paused && !j.engineWasAway()
	return !j.library && !stoppable && !containerIsStoppable
}

// engineWasAway reports whether the engine has left too little time to end the container with its grace.
// The job reaches the engine through the relay, so the engine also hangs for a job whose relay is stopped.
func (j *fateJob) engineWasAway() bool {
	return j.engineTrouble() || j.work.troubled.inLast(j.terms.Grace+reactionTime) > 0
}

// hasAwaitedSurvivors reports whether lockersh has given them their grace, and 5 s after SIGKILL, before its release.
func (j *fateJob) hasAwaitedSurvivors(h *holdFate) bool {
	w := &j.work
	if w.container.exists() {
		told := earlier(cmp.Or(w.container.told, h.ended), h.toldToEnd()) // a silent relay has taken no order
		return h.ended.Sub(told) >= jobtree.KillPatience
	}
	hadGrace := w.sudoTold.IsZero() || h.ended.Sub(w.sudoTold) >= j.terms.Grace
	return hadGrace && !w.killed.IsZero() && h.ended.Sub(w.killed) >= jobtree.KillPatience
}

// couldNotPin reports whether the job has never had the time to report a cause that has come up at some moment.
func (j *fateJob) couldNotPin(since time.Time, h *holdFate) bool {
	return j.task.hindered.divide(since, cmp.Or(h.causes[schema.CauseFailover], h.ended)).longestClear <= pinTime
}

// couldNotFollow reports whether a hindrance has left the job too little time to end after it was told to.
func (j *fateJob) couldNotFollow(hindrance *timeline, told time.Time) bool {
	return hindrance.affects(told, time.Now()) && hindrance.divideSince(told).clear < j.terms.Grace+reactionTime
}

// hasOrdinaryEnd reports whether the hold of a job without lockersh has ended by an event that the manual lists. On
// a host without a node, only a pidstatd or a waiter can report a death.
func (j *fateJob) hasOrdinaryEnd(h *holdFate) bool {
	if h.reportedDead {
		hasNeighbour := j.hasRival(func(r *fateJob) bool { return r.host == j.host })
		return hasNode(j) || j.host.hasPidstatd() || hasNeighbour || j.wrapper.isFirst
	}
	return h.hasFailedOver() || h.endedBy(schema.CauseBroken, schema.CauseLimit, schema.CauseLease)
}

func (j *fateJob) failsOverUnpinned(h *holdFate) bool {
	return !j.has("files") && !h.pinnedByWrites && j.failover && h.endedInSilence()
}

// hasForgotten reports whether the table has certainly dropped the request of a killed job at some time. First its node
// has to miss the job. If that node fails too, each new leader keeps the place for the full time again.
func (f *fates) hasForgotten(killed, at time.Time) bool {
	return f.outage.divide(killed.Add(transport.ClientSilence), at).longestClear > transport.PlaceKept
}

func (j *fateJob) isForgottenAt(t time.Time) bool {
	return j.gone && j.host.hasForgotten(j.vanished, t)
}

// mustMakeRoom reports whether the waiters with a higher priority need the job's slots, and no newer job could spare its own.
func (j *fateJob) mustMakeRoom() bool {
	urgent, staying, room := 0, j.size(), j.smallestCount()
	for _, r := range j.host.allJobs {
		if j.competesWith(r) && r.request.Priority > j.request.Priority && r.mayBeQueued() {
			urgent += r.size()
		}
	}
	stayers := slices.DeleteFunc(j.obstacles(), func(h *holdFate) bool {
		return h.Ending != nil || !h.lost.IsZero() || !overlap(h.Locks, j.hold().Locks)
	})
	for _, h := range stayers {
		staying += h.job.size()
		couldSpare := h.Details().Ripe && h.job.request.Priority <= j.request.Priority && h.job.size() == j.size()
		if couldSpare && h.Fence > j.fence() && j.size() < fateSlots {
			return false
		}
	}
	stopped := j.stoppedLoad(append(stayers, j.hold()), time.Now(), time.Now()).stopped
	return urgent > 0 && urgent+staying+stopped > room
}

// wasSilentForTerm reports whether the job has had no chance to renew since a renewal was due, a quarter into its term.
// Its node is asked to vouch for it only in the last seconds.
func (j *fateJob) wasSilentForTerm() bool {
	const vouchTime = 4 * time.Second
	t, term := j.task, j.terms.Failover
	isDue := time.Since(j.hold().confirmed) >= term-time.Millisecond
	return isDue && t.hindered.divideLast(term*7/10).longestClear < time.Second && t.silent.divideLast(vouchTime).longestClear < time.Second
}

// failsOverTo reports whether the job was silent, and this entry has given its lock to a job that meets a condition.
func (j *fateJob) failsOverTo(h *holdFate, condition func(*fateJob) bool) bool {
	isNext := func(r *fateJob) bool { return r.hasHad((*holdFate).isNew) && condition(r) }
	return h.cause == schema.CauseFailover && j.failover && j.wasSilentForTerm() && j.hasRival(isNext)
}

// deservesMoreTime reports whether each waiter has only just come, or has just returned from the same outage.
// These are the waiters that compete with a given job.
func (j *fateJob) deservesMoreTime(contested *fateJob) bool {
	renewed, term := j.hold().renewed, j.terms.Failover
	return !j.hasRival(func(r *fateJob) bool {
		isNew := time.Since(r.task.asked) < 2500*time.Millisecond
		wasAway := r.task.asked.Before(renewed) && r.task.cutOff.since(renewed) >= term && r.task.cutOff.inLast(term*7/10) > 0
		wasWitness := r.task.cutOff.between(renewed, renewed.Add(term)) < term/4 // a drain may have delayed its grant
		hasSeenSilence := !wasAway || wasWitness
		hasWaited := contested.competesWith(r) && !r.endedBefore(renewed) && !cmp.Or(r.began, time.Now()).Before(renewed)
		return hasWaited && !isNew && hasSeenSilence
	})
}

// mayLoseLease asks for a gap from the second quarter of the lease, when a renewal is due, to the end of the third.
func (j *fateJob) mayLoseLease() bool {
	abandoned := !j.wrapper.lives() // the shepherd gives a lease no more time
	return j.lease && (abandoned || j.task.hindered.divideLast(2*j.terms.Lease).longestAffected >= j.terms.Lease*4/10)
}

// isWarnedByRule is mayLoseLease for a holder that a lock rule warns.
func (j *fateJob) isWarnedByRule() bool {
	term := j.terms.Failover
	return j.ruled && j.library && j.task.hindered.divideLast(2*term).longestAffected >= term*4/10
}

func (j *fateJob) hasReachedLimit() bool {
	if p, isExtended := j.host.extended[j.hold()]; isExtended {
		return time.Until(p.to) < tick
	}
	if j.renewsLimit() && !j.began.IsZero() {
		return time.Since(j.hold().limitBegan()) >= j.request.HoldLimit-time.Millisecond
	}
	return j.has("hold") && j.hasHeldFor(j.request.HoldLimit)
}

// hasHeldFor allows for the drift of clocks. The table counts from its grant, of which a job that is cut off hears late.
func (j *fateJob) hasHeldFor(d time.Duration) bool {
	return max(j.wrapper.kernel.uptime()-j.grant.Since, time.Since(j.hold().granted)) >= d*9/10
}

func (j *fateJob) hasLostParent() bool {
	p := j.parent
	if p == nil {
		return false
	}
	hasEnded := p.ended && (p.releases || !p.reserves())
	hasReleased := p.releases && p.hold().cause == schema.CauseOwner // a process of the parent may survive that
	return hasEnded || hasReleased || !p.hold().lost.IsZero() || p.hasLostParent()
}

// readSource returns the text of a page, or the comments of a Go file, with one blank between the words.
func (e excuse) readSource() (string, error) {
	if e.quotesManual() {
		page, err := os.ReadFile("../../docs/" + e.source)
		return strings.Join(strings.Fields(string(page)), " "), err
	}
	file, err := parser.ParseFile(token.NewFileSet(), e.source, nil, parser.ParseComments)
	if err != nil {
		return "", err
	}
	var words []string
	for _, comment := range file.Comments {
		words = append(words, strings.Fields(comment.Text())...)
	}
	return strings.Join(words, " "), nil
}

// checkQuote fails unless the excuse's words stand in a source that suits the harm.
func (e excuse) checkQuote(h harm) error {
	if h != harmMinor && !e.quotesManual() {
		return fmt.Errorf("%v excuses %s, so it must quote the manual", e, h)
	}
	text, err := e.readSource()
	if err != nil {
		return err
	}
	if !strings.Contains(text, e.words) {
		return fmt.Errorf("%s no longer has the words %q; change or delete that excuse", e.source, e.words)
	}
	return nil
}

func TestExcusesOfFatesAreInTheManual(t *testing.T) {
	for h, list := range excusesByHarm() {
		for _, e := range list {
			err := e.checkQuote(h)
			if err != nil {
				t.Error(err)
			}
		}
	}
	t.Run("only a minor excuse may quote a comment", testPlantedQuotes)
}

func testPlantedQuotes(t *testing.T) {
	comment := excuse{source: "doc.go", words: "It consists of tests. Its names may change"}
	for h := range excusesByHarm() {
		err := comment.checkQuote(h)
		if (err == nil) != (h == harmMinor) {
			t.Errorf("harm %q: got error %v", h, err)
		}
	}
	code := excuse{source: "doc.go", words: "package simulation"}
	if code.checkQuote(harmMinor) == nil {
		t.Error("an excuse may quote code")
	}
}

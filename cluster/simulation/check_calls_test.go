package simulation

import (
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/holding/jobtree/jobtreetest"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// This file judges what follows a call that has failed. Everything here needs f.mu.

// callGoals are the results of the models' calls that the search must reach.
var callGoals = []string{
	"call sync-of-device", "call sync-of-device-fails", "call sync-of-all", "call sync-of-all-fails",
	"call switch-fails", "call locate-fails", "call watch-doubts", "call checkpoint-fails", "call checkpoint-hangs", "call waiter-syncs",
	sparedStep, cancelledStep, "call outer-pause", "call podman-stop", "call sudo-kills", "call gossip-of-death", "call cut-short",
}

// judgeEvidence checks that a command which frees locks rests on a call that has succeeded. It sees the holds as they
// were before the entry. So no write has to be pending, and no job has to work, for a mistake to show.
func (f *fates) judgeEvidence(m *fsm.Machine, e schema.Entry) {
	for _, p := range e.Proposals {
		switch c := p.Command.(type) {
		case schema.ProcessGone:
			for _, fence := range c.Fences {
				if h := f.holds[fence]; h != nil && h.stands() && m.Hold(fence) == nil {
					h.findCause(e)
					f.judgeSync(h)
				}
			}
		case schema.HangUp:
			for _, h := range f.recentHolds(time.Now()) {
				if h.stands() && h.Ask == c.Ask {
					f.judgeSync(h)
				}
			}
		case schema.Forget:
			for _, o := range c.Origins {
				if k := f.kernels[o.BootID()]; c.By == "power-off" && k != nil && k == k.host.kernel {
					f.fail("", "UNPROTECTED: %s counts as switched off, but still runs", k.host)
				}
			}
		}
	}
}

// judgeSync is for a hold that the death of its process has ended.
func (f *fates) judgeSync(h *holdFate) {
	j := h.job
	hasCache := j.host.kernel == j.wrapper.kernel
	if w := j.work.writes; h == j.hold() && w.noted && hasCache && !w.synced && !w.flushed {
		f.demandExcuse([]excuse{cloneIsReboot}, j, h, "LATE WRITE: the death of %s has ended its hold, but no sync of its writes has succeeded", j)
	}
}

// saveTime is how long a job that gives way may take to be saved: see guides/urgent.md.
const saveTime = 10 * time.Minute

// hasMissedSaveTime reports whether lockersh must end a job whose checkpoint hangs.
func (j *fateJob) hasMissedSaveTime() bool {
	return !j.runner.hung.IsZero() && time.Since(j.runner.hung) >= saveTime && !j.mayStayUnsaved()
}

func (j *fateJob) mayStayUnsaved() bool {
	h := j.hold()
	mayBeEnded := j.has("preemptible") && !h.Details().MayStay
	mayRunOn := h.Ending == nil || h.Ending.Cause == schema.CauseDrained && !mayBeEnded
	return h.stands() && mayRunOn
}

// judgeCalls is a part of judgeProgress. steady says that the job keeps its lock, and is in contact.
func (f *fates) judgeCalls(j *fateJob, steady bool, limit func(time.Duration, bool, string)) {
	h, now := j.hold(), time.Now()
	isWatched := steady && j.host.node != nil && !j.host.hindered.affects(now, now) && f.processOf(h.Process).lives() && !j.wrapper.tiesStolen()
	limit(settleTime, isWatched && j.observation() == notSeen && h.Unsure() == "", "WRONG NEWS: the node of %s does not tell of its doubt")
	limit(settleTime, isWatched && j.observation() == seenClearly && h.Unsure() != "", "WRONG NEWS: the hold of %s stays unsure")

	hasOnlyChild := j.beside && j.wrapper.child != nil
	isNoted := h.Facts().Kept == fact.KeptCutShort
	limit(settleTime, steady && hasOnlyChild && !isNoted, "WRONG NEWS: the hold of %s does not say that its job was cut short")

	hidesPin := steady && j.wrapper.runs() && !j.moved && j.holds() && j.writesMustPin() && j.work.toldPin == ""
	limit(settleTime, hidesPin, "WRONG NEWS: %s tells its user that its lock can fail over")

	isOverdue := j.hasMissedSaveTime() && commandLives(j) && !j.hinderedSince(now)
	limit(f.notice()+settleTime, isOverdue, "STUCK: %s is not saved in time, and does not give way")

	runs := j.work.hasProcess(func(p *jobtreetest.Process, _ *habit) bool { return p.Runs() && !p.Barred })
	limit(tick, j.work.outerPause && j.reaper().runs() && runs, "UNPROTECTED: %s works during the pause of its outer job")
}

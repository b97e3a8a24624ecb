package simulation

import (
	"errors"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

// This file has the promises of access control: a holder can use every node, and a stranger can break no hold. If a node
// refuses any other holder than a script, the checks of safety and progress see the result. Everything here needs f.mu.

// accessGoals are the decisions of package access that the search must reach. A verb counts if the holder of a proven
// hold sends it to the node of another host. With LOCK, that is a script which renews its time limit.
var accessGoals = []string{"access LOCK", "access RENEW", "access MOVE", "access UNLOCK", "access forbidden-break", "access limit-agents"}

// noteAccess sees each message of a job.
func (j *fateJob) noteAccess(verb string, from access.Caller) {
	goal := "access " + verb
	if hasHold(j) && j.hold().Details().Proven() && !from.IsProven() && slices.Contains(accessGoals, goal) {
		j.host.reached[goal] = true
	}
}

// judgeForbiddenBreak gets the result of a node's check. That check passes if the hold has ended before.
func (f *fates) judgeForbiddenBreak(h *holdFate, by access.Caller, err error) {
	switch {
	case access.IsDenied(err):
		f.reached["access forbidden-break"] = true
	case err == nil && h.stands():
		f.fail(h.job.lock, "UNPROTECTED: %v may break the hold of %s", by, h.job)
	}
}

// judgeScriptCalls is a part of judgeProgress.
func (f *fates) judgeScriptCalls(j *fateJob, inContact bool, limit func(time.Duration, bool, string)) {
	waits := inContact && hasHold(j) && j.hold().lost.IsZero() && j.isCalling
	limit(reactionTime, waits, "DENIED: the renewal or release of %s gets no answer")
}

// judgeScriptAnswer gets the result of a renewal or a release.
func (f *fates) judgeScriptAnswer(j *fateJob, err error) {
	h := j.hold()
	if !errors.Is(err, locker.ErrRefused) || !h.stands() || !h.lost.IsZero() {
		return
	}
	exceedsPool := !j.ended && j.exceedsMaxHold(func(l *timeline) bool { return l.wasSo(j.began, time.Now()) })
	if !exceedsPool {
		f.fail(j.lock, "DENIED: %s may not renew or release its hold: %v", j, err)
	}
}

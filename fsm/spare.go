package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// callRun returns the facts of a request's call that the results need. w is its waiter, or nil for a new request.
func (k *jobClerk) callRun(a *schema.Acquire, w *schema.Wait) JobRun {
	call := k.callAtGrant(a.Call, w)
	return JobRun{Host: a.Process.Host, Call: a.Call, Program: a.Command, implied: a.ImpliedName, steadyCall: callBegan(&call, k.steadyTime(k.now))}
}

// noteRequest is called for each Acquire that is not late. Its client lives, so its wait has not failed yet.
func (k *jobClerk) noteRequest(a *schema.Acquire) {
	k.takeBackLost(a.Owner, a.ID)
	if k.format < schema.FormatLedger || !a.Call.Stated() {
		return
	}
	run, user := k.callRun(a, nil), a.UserName()
	for _, lock := range a.Locks {
		k.results.forgetClosed(run.jobOf(lock, user).Summary(), numberOf(a.ID))
	}
}

// noteNewClaim is called when a new request is queued or granted. It may be the return of a spare.
func (k *jobClerk) noteNewClaim(a *schema.Acquire) {
	if k.format < schema.FormatLedger || !a.Call.Stated() || !a.IsSpare() {
		return
	}
	run := new(k.callRun(a, nil))
	for _, lock := range a.Locks {
		k.closeJob(run.jobOf(lock, a.UserName()), remedy{byReturn, run}, anyFailure)
	}
}

// isBackAfterBoot reports whether a lost spare has returned before the cluster has noticed its loss. A reset closes no
// connection, so the host can be faster. A second spare of the same boot proves nothing.
func (k *jobClerk) isBackAfterBoot(c *schema.GiveUp, lost *JobRun) bool {
	if !lost.spare || c.Boot == "" {
		return false
	}
	isRebooted := func(p schema.Process) bool { return p.Host == c.Host && p.Boot != c.Boot }
	isReturn := func(user string, run JobRun) bool {
		return run.jobOf("", user) == lost.jobOf("", c.User) && remedy{byReturn, &run}.closes(failureOf(lost))
	}
	return slices.ContainsFunc(c.Locks, func(lock string) bool {
		for w := range k.table.Queue(lock) {
			a := &w.Request
			if isRebooted(a.Process) && a.IsSpare() && isReturn(a.UserName(), k.callRun(a, w)) {
				return true
			}
		}
		return slices.ContainsFunc(k.table.Holders(lock), func(h *schema.Hold) bool {
			run := JobRun{Host: h.Process.Host}
			k.addCall(&run, h)
			return isRebooted(h.Process) && isReturn(h.UserName(), run)
		})
	})
}

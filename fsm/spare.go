package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// callRun returns the facts of a request's call that the results need. w is its waiter, or nil for a new request.
func (m *Machine) callRun(a *schema.Acquire, w *schema.Wait) JobRun {
	call := m.callAtGrant(a.Call, w)
	return JobRun{Host: a.Process.Host, Call: a.Call, Program: a.Command, implied: a.ImpliedName, steadyCall: callBegan(&call, m.steadyTime(m.now))}
}

// noteRequest is called for each Acquire that is not late. Its client lives, so its wait has not failed yet.
func (m *Machine) noteRequest(a *schema.Acquire) {
	m.takeBackLost(a.Owner, a.ID)
	if m.format < schema.FormatLedger || !a.Call.Stated() {
		return
	}
	run, user := m.callRun(a, nil), a.UserName()
	for _, lock := range a.Locks {
		m.results.forgetClosed(run.jobOf(lock, user).Summary(), numberOf(a.ID))
	}
}

// noteNewClaim is called when a new request is queued or granted. It may be the return of a spare.
func (m *Machine) noteNewClaim(a *schema.Acquire) {
	if m.format < schema.FormatLedger || !a.Call.Stated() || !a.IsSpare() {
		return
	}
	run := new(m.callRun(a, nil))
	for _, lock := range a.Locks {
		m.closeJob(run.jobOf(lock, a.UserName()), remedy{byReturn, run}, anyFailure)
	}
}

// isBackAfterBoot reports whether a lost spare has returned before the cluster has noticed its loss. A reset closes no
// connection, so the host can be faster. A second spare of the same boot proves nothing.
func (m *Machine) isBackAfterBoot(c *schema.GiveUp, lost *JobRun) bool {
	if !lost.spare || c.Boot == "" {
		return false
	}
	isRebooted := func(p schema.Process) bool { return p.Host == c.Host && p.Boot != c.Boot }
	isReturn := func(user string, run JobRun) bool {
		return run.jobOf("", user) == lost.jobOf("", c.User) && remedy{byReturn, &run}.closes(failureOf(lost))
	}
	return slices.ContainsFunc(c.Locks, func(lock string) bool {
		for w := range m.Queue(lock) {
			a := &w.Request
			if isRebooted(a.Process) && a.IsSpare() && isReturn(a.UserName(), m.callRun(a, w)) {
				return true
			}
		}
		return slices.ContainsFunc(m.Holders(lock), func(h *schema.Hold) bool {
			run := JobRun{Host: h.Process.Host}
			m.addCall(&run, h)
			return isRebooted(h.Process) && isReturn(h.UserName(), run)
		})
	})
}

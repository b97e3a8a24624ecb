package jobs

import (
	"encoding/binary"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// This file notes requests, and calls that end without a run. A waiter is lost if its client may be dead. A spare is a
// request that only waits to replace a running job.
//
// docs/reference/lockctl.md says what usually counts as a failure. These are the rare cases, each with its result:
//
//   - A job is broken, replaced or killed, or loses its lock, while its steps wait. Only the job has failed. The steps are
//     cancelled, except those that wait for one of the job's own locks. That includes a killed job whose other processes
//     keep the lock.
//   - A job is ended from outside, and its running steps are killed with it. These steps have failed too, because they may
//     have left their work half done.
//   - A signal or a crash ends the wait of a step while its job runs. The step has not failed, because the job's status
//     decides. The step's own --timeout is a failure.
//   - A waiter is killed or cut off, or misses its turn because its process is stopped. The failure is open until the waiter
//     asks again. The events and the history do not mark the wait as failed.
//   - lockersh has left the queue without a run, as while it waits at the limit of tasks. The failure is open until lockersh
//     asks again, or reports its result.
//   - A guest has a stale ticket, as when its reservation has ended. The call has failed. It is listed under the locks of
//     its --lock, or without that option under the name stale-ticket.
//   - A signal ends the wait of a job that has given way with `--checkpoint`, as when its drained host reboots. The end of
//     the wait adds no failure.
//   - The program that has started lockersh --stdio ends during the wait. The call has failed if the program was killed, but
//     usually not if it has exited with 0.
//   - An exception ends the wait of a named job in Python, as from asyncio.wait_for or a signal handler. The call has failed
//     if the program then ends within a minute: by an uncaught exception other than Ctrl-C, or because that exception is a
//     sys.exit with a status other than 0.
//   - The file server refuses the writes of a job, even of one with --exec. The run has failed.
//   - A job is asked to give way, and finishes its work meanwhile. The run has succeeded.

// numberOf is a short form of the id, which is 0 only for the zero id.
func numberOf(id schema.RequestID) uint64 {
	if id == (schema.RequestID{}) {
		return 0
	}
	return max(binary.BigEndian.Uint64(id[:])*31+binary.BigEndian.Uint64(id[8:]), 1)
}

// failedRun describes a call without a run. w is its waiter, or nil if the table has none.
func (k *Txn) failedRun(c *schema.GiveUp, w *schema.Wait, cause schema.Cause) *Run {
	run := &Run{
		Owner: c.Owner, Host: c.Host, Ended: k.Unix, Waited: c.Waited, Cause: cause, Exit: c.Exit, Job: c.Job,
		Call: c.Call, Program: c.Program, Reason: c.Reason, request: numberOf(c.ID),
		implied: c.ImpliedName, steadyEnd: k.SteadyTime(k.Now),
	}
	if k.Format < schema.FormatLedger {
		return run
	}
	run.spare = c.Spare && !lacksProgram(c.Exit)
	run.steadyCall = callBegan(&c.Call, run.steadyEnd)
	switch {
	case w != nil:
		run.steadyCall = k.callRun(&w.Request, w).steadyCall
	case c.Exit == schema.ExitUnknown: // unlike in a client's report, the age of the call ends at its request
		run.steadyCall -= min(run.steadyCall, c.Waited)
	}
	return run
}

// NoteFailedCall opens a failure for a call that has ended without a run. w is its waiter, or nil.
func (k *Txn) NoteFailedCall(c *schema.GiveUp, w *schema.Wait) {
	run := k.failedRun(c, w, schema.CauseUndelivered)
	for _, lock := range c.Locks {
		k.noteCall(lock, c.User, run, c.Once)
	}
	k.trim()
}

// HasFailure reports whether the results know the failure of this call, open or closed.
func (k *Txn) HasFailure(c *schema.GiveUp) bool {
	run := k.failedRun(c, nil, schema.CauseUndelivered)
	job := run.jobOf(c.Locks[0], c.User)
	if k.results.inLedger(job, run.request) {
		return true
	}
	for _, known := range [...]*Run{k.results.get(job).Failure, k.results.get(job.Summary()).Last} {
		isSameRequest := known != nil && known.request == run.request && run.request != 0
		if isSameRequest && known.Verdict() == schema.VerdictFailed && !k.isLedgersWait(known) {
			return true
		}
	}
	return false
}

// isLedgersWait reports whether only the ledger can tell if a failed wait still counts: its request may have been repeated.
func (k *Txn) isLedgersWait(run *Run) bool {
	return k.hasLedger(run) && run.Fence == 0 && run.steadyCall != 0 && run.Opens()
}

// NoteLost opens a failure for a waiter whose client may be dead. It closes if that client is heard again.
func (k *Txn) NoteLost(c *schema.GiveUp, w *schema.Wait, cause schema.Cause, reason string) {
	run := k.failedRun(c, w, cause)
	run.Reason = reason
	if run.request == 0 || !run.Opens() || k.isBackAfterBoot(c, run) {
		return
	}
	for _, lock := range c.Locks {
		id := run.jobOf(lock, c.User)
		if k.results.inLedger(id, run.request) {
			continue
		}
		id.Request = run.request
		k.results.remove(id)
		k.addFailure(id, run)
	}
	k.trim()
}

// TakeBackLost forgets that the waiter of a request was lost.
func (k *Txn) TakeBackLost(owner string, id schema.RequestID) {
	if len(k.results.linked) == 0 {
		return
	}
	for j := range k.results.linked[link{kind: lostByRequest, number: numberOf(id)}] {
		if j.Failure.Owner == owner {
			k.closeFailures(j.JobID, remedy{kind: byContact})
		}
	}
}

// noteUnusedGrant is called for a hold that ends without a run. The call's next request will have another id, so its
// success could not close the earlier grants of this request, which never arrived. They close now if the client has noted
// during this hold that the call is away. That note keeps the job failed until the call asks again.
func (k *Txn) noteUnusedGrant(h *schema.Hold) {
	if k.Format < schema.FormatAwayCalls || !h.Call.Stated() || h.Call.Name != "" || numberOf(h.ID) == 0 {
		return
	}
	run := &Run{Fence: h.Fence}
	k.addCall(run, h)
	for _, lock := range k.table.PossibleLocks(h) {
		job := run.jobOf(lock, h.UserName())
		if k.isAway(job, h) {
			k.closeFailures(job, remedy{byNewGrant, run})
		}
	}
}

// isAway reports whether a job has a lost waiter of the hold's owner that was noted during that hold. The note that a
// call is away has an id of its own. A note with the hold's id does not count, because the release takes it back.
func (k *Txn) isAway(job schema.JobID, h *schema.Hold) bool {
	for lost := range k.results.linked[lostOf(job)] {
		note := lost.Failure
		if note.Owner == h.Owner && note.request != numberOf(h.ID) && note.steadyEnd >= k.SteadyTime(h.Began.Table) {
			return true
		}
	}
	return false
}

// callRun returns the facts of a request's call that the results need. w is its waiter, or nil for a new request.
func (k *Txn) callRun(a *schema.Acquire, w *schema.Wait) Run {
	call := k.CallAtGrant(a.Call, w)
	return Run{Host: a.Process.Host, Call: a.Call, Program: a.Command, implied: a.ImpliedName, steadyCall: callBegan(&call, k.SteadyTime(k.Now))}
}

// NoteRequest is called for each Acquire that is not late. Its client lives, so its wait has not failed yet.
func (k *Txn) NoteRequest(a *schema.Acquire) {
	k.TakeBackLost(a.Owner, a.ID)
	if k.Format < schema.FormatLedger || !a.Call.Stated() {
		return
	}
	run, user := k.callRun(a, nil), a.UserName()
	for _, lock := range a.Locks {
		k.results.forgetClosed(run.jobOf(lock, user).Summary(), numberOf(a.ID))
	}
}

// NoteNewClaim is called when a new request is queued or granted. It may be the return of a spare.
//
// A success usually closes only failures that are older than its call. Spares are the exception. A spare is a call that only
// waits to replace the running job: it has --standby, --once-retry or --checkpoint. If the job has a name, any success of
// that job closes a spare's failed wait. So does the spare's return. For example, a reboot of the host w2 ends the wait of a
// standby, which opens a failure. That failure closes as soon as the standby on w2 waits again.
func (k *Txn) NoteNewClaim(a *schema.Acquire) {
	if k.Format < schema.FormatLedger || !a.Call.Stated() || !a.IsSpare() {
		return
	}
	run := new(k.callRun(a, nil))
	for _, lock := range a.Locks {
		k.closeJob(run.jobOf(lock, a.UserName()), remedy{byReturn, run}, anyFailure)
	}
}

// isBackAfterBoot reports whether a lost spare has returned before the cluster has noticed its loss. A reset closes no
// connection, so the host can be faster. A second spare of the same boot proves nothing.
func (k *Txn) isBackAfterBoot(c *schema.GiveUp, lost *Run) bool {
	if !lost.spare || c.Boot == "" {
		return false
	}
	isRebooted := func(p schema.Process) bool { return p.Host == c.Host && p.Boot != c.Boot }
	isReturn := func(user string, run Run) bool {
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
			run := Run{Host: h.Process.Host}
			k.addCall(&run, h)
			return isRebooted(h.Process) && isReturn(h.UserName(), run)
		})
	})
}

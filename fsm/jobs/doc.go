// Package jobs is the part of the lock table that remembers how jobs have ended, so that no failure goes unnoticed.
// Like the whole table, it is a pure function of the log. Its names may change with each release.
//
// A [Book] has a [Result] for each job. A failure is open until something makes up for it, which is called a remedy:
// a later success, for example. A call is one start of a client, and a job's ledger lists its open failures.
// A run is one hold of a job, and its verdict says whether it has succeeded, has failed, or is unknown. A job's name is
// given by its user, or implied by an option such as --once. A status is late if it arrives after its hold has ended.
// docs/design/words.md and docs/reference/glossary.md have the other terms.
// A [Txn] applies the rules for one command, and sees the rest of the table only through [Table].
//
//	book.go      the results, the verdict on an ended hold, and the bound on memory
//	failures.go  opens and closes failures: remedy.closes decides, and Txn.closeFailures carries that out
//	             (failures_counted.go has the failures without a ledger)
//	samejob.go   finds the jobs for which a run counts: Run.redoes decides, for the schedules too
//	calls.go     calls that have ended without a run
//	refusals.go  the failures of refused command lines
//	dismiss.go   closes failures for a person, and keeps the mutes
//	codec.go     the bytes in a snapshot
//
// # Results
//
// From format 9 on, the table remembers each job's open failures and its last success: see [schema.JobID] and [Result].
// [schema.Job.Judge] gives each run its verdict. A failure, a [schema.GiveUp], and a run that gives way with a checkpoint stay open
// until the same job succeeds, or a [schema.Dismiss] closes them. A user who has seen a failure on a terminal needs no
// reminder, so such a failure opens nothing. The table never refuses a run for lack of room. It forgets results
// of the users who have the most, and counts the open failures among them: see [Forgotten].
// [schema.Reopen] brings it the failures that were open before format 9.
//
// From format 10 on, a request's [schema.Call] says what the same job is. A success closes these failures of its user, under
// every lock that it has asked for:
//
//  1. those with its name;
//  2. those without a name that have its digest, if its call began after the last of them.
//
// A success without a name counts for the one named job whose last failure it repeats in this way. It also closes
// the failures without a Call that it would have closed without its own. A waiter that is lost has failed, until its
// client is heard again: see [schema.FailedCall].
//
// From format 11 on, rule 1 also needs the same program if one of the two names is implied: see Acquire.ImpliedName.
// A guest has also asked for the locks that its parents would have taken instead. And the order in rule 2 holds when
// the leader's clock is set back.
//
// From format 12 on, every saved job stays open. And a named hold counts even if it has no command and promises no
// status. Its death, break or expiry is a failure. A release without a status, or a normal exit, closes only such
// failures. A [schema.NoteExit] tells a death from a normal exit. Without one, the end of the process is a death only with
// Acquire.SignsOff, and otherwise changes nothing until a late release tells more. A waiter that the table refuses is
// lost too, until its client reports that.
//
// From format 13 on, each failure of a job with a Call closes by itself, by the rules in failures.go:
//
//   - A success closes the runs that were granted before it, and the waits whose calls began before its own.
//   - Even without a name, a success or a clean end closes an earlier grant of its own request, which its client
//     has never received.
//   - A spare is a request with Standby, Retry or Job.Resumes. Any success of its job closes its failed wait, and so does
//     a new spare of that job from the same host.
//   - A clean end without a status also closes the earlier calls that never ran, unless they had promised a status.
//   - A late status corrects a failure even after other runs, and a late copy of a [schema.GiveUp] reopens nothing.
//
// From format 15 on, a named job has no clean end. Its run without a status is an open failure, which only a late
// status, a success or a [schema.Dismiss] closes. The verdict on that run stays unknown. A late status closes no run that has ended
// after its own, and does not reopen its own closed failure. A cancelled waiter cannot be lost. If a call without a name
// gives a grant back and counts as a lost waiter, that failure replaces those of its request's earlier grants.
//
// From format 16 on, a clean end closes only the lost grants of its own request. A success also closes the refused
// command lines of its name, whatever its program is, and those under request.RefusedLineLock.
//
// From format 17 on, a run without a job name opens no failure if its program releases it with [schema.Handled].
package jobs

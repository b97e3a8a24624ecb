// Package runs is the part of the lock table that remembers the last runs of each lock, so that a job can run once
// on one host of many. Like the whole table, it is a pure function of the log.
//
// A [Book] has a [History] for each lock. The history of a lock that was requested with Once is a schedule. A [Txn]
// applies the rules, and sees the rest of the table only through [Table]. Package fsm skips the waiters, because it has
// the queues. The sections Time and Shares are in its comment.
//
// # Runs
//
// A hold whose request has Record or Once is a run. The table remembers the last 10 runs of a lock
// (fsm.View.Runs), with the exit status from the [schema.Release]. A grant that was withdrawn, or
// released with ExitNotRun, leaves no run. The table keeps runs for at most 2,048 locks, and first
// forgets the locks that ran least recently. Locks that were requested with Once have a separate
// limit: see below.
//
// Once is a duration, called the window. With a window of 10 minutes, a request made at 12:00 is
// Skipped if a run with Once began after 11:50. If the request waits, a run that begins at 12:05 counts too.
// With Retry, only a run that has ended with status 0 counts. In two cases, a run within the window
// does not make a request Skipped:
//
//   - Suppose A was just granted the lock, and B asks with Block. A may still undo its grant without
//     running its command, so B is not skipped yet. B waits until A's hold has ended. Below format 16,
//     it is enough that a [schema.Renew] shows that A's command is running ([schema.SureAfter]).
//   - Suppose A is granted the lock, the answer is lost, and the hold expires. Then A asks again,
//     with a Turn above 1. A never started its command, so its own run does not make it Skipped.
//
// From format 6 on, the window may be as long as the time between two scheduled starts. It closes early
// by a tenth, but at most by 30 s. It also closes early by the time that the run has waited for its
// grant. Together, these two take away at most half of the window.
//
// From format 15 on, a run does not skip a request if both have job names that are not implied, and these differ. Each
// further job name under a lock counts as a schedule of its own. A request that is skipped because of an ended run
// learns if that run is no success: see Result.RunExit.
//
// From format 16 on, a request with Block learns the result of the run:
//
//   - It waits while the hold lasts, and its wait opens no failure. A request from inside that hold is Deadlocked.
//   - If the hold is about to fail over, the request is Skipped as after a death. The hold stays, because its job may live.
//   - A later success of the same job without Once replaces a failure as the result, also for Retry.
//
// Also from format 16 on, a run skips only requests of the same job. If one of the two has no given name, they need the same
// user and Command. Otherwise the request is refused, and has failed. A run that has ended in an earlier format skips all.
//
// From format 17 on, these rules change:
//
//   - If one of the two has no given name, a request from the run's own host also needs the same Call.Digest.
//   - A request without Block that meets the running job is Busy, with Result.Running.
//   - When only left work keeps the hold, the result is that of its command: see [schema.KeptBy].Exit.
//
// The table's clock (see Time) falls behind at each election: the new leader continues from the
// time of the last entry, however long ago that was. So the age of a run is also measured in Unix
// time, which the leader writes into each entry. The larger of the two ages counts.
//
// The table forgets a lock's runs with Once only when their window has passed. It remembers them
// for a bounded number of locks (see Shares), and refuses Once for any further lock. From format 6 on, up to 8,192 of these
// schedules are established before any is forgotten: first those with the most runs, and then the oldest.
// A schedule with a single run qualifies only while fewer than 2,048 are established. An established
// schedule is remembered until 100 days after its last window.
package runs

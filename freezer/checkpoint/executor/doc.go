// Package executor carries out a cluster's checkpoint orders on this host: the actions
// [ActionCheckpoint] and [ActionRestart].
//
// Its names may change with each release.
//
// # A checkpoint
//
// A checkpoint order names a process, or the lock that the process holds. It may also ask to
// suspend the lock. The cluster's lock table (the table) then keeps the hold until the job is
// restarted from the file.
//
// To suspend a lock, the executor freezes the job, writes the file, asks the table to suspend the
// lock, and then ends the job. So a lock is suspended only if the file is complete. If the table
// refuses, the job runs on, and the file is removed. If the table does not answer before the order
// ends, the job runs on, and the file stays. If a late answer says that the lock is suspended, the
// executor ends the job.
//
// When all processes of the job have ended, the executor tells the table. Only then can a restart
// get the lock. Suppose that lockerd is killed after the lock is suspended, but before the job
// has ended. The job then runs on while its lock is suspended, until lockerd starts again and
// [Executor.Recover] ends the job.
//
// Only one hold can be suspended, so the executor refuses to suspend a job that has a second one.
// If the job runs under two nested lockersh, the hold of the outer lockersh counts as a second
// hold.
//
// Every checkpoint file lists all locks that the job held, whether or not the order named or
// suspended them. The executor restarts a file that lists locks only if the table keeps a
// suspended hold for exactly this file. So a restart order never runs a second copy of the job
// without its locks.
//
// # A restart
//
// The job is restored, but stays stopped. Then the executor asks the table to give the lock to the
// job. The request names the fence of the suspended hold, and the id of the file.
// The job runs only if the lock is granted. So if two nodes restart one file, only one of the two
// jobs runs. A job that is still stopped is killed if the order ends, or if lockerd is killed.
//
// Once the job runs, the executor reports that to the table ([Locks.Runs]). If the job ends before
// this report, the table suspends the hold again, and keeps it for the file. If lockerd is
// killed between letting the job run and reporting it, [Executor.Recover] reports it at the next
// start.
//
// The job's parent is a helper process, lockerd-job, which runs the executable of lockerd (see
// [AtParent]). It has its own session, and outlives the executor.
//
// For a job with a lock, the parent runs under lockersh, and the hold names its shepherd: see
// [Executor.Socket]. So a break ends the job, and a failover pauses it.
//
// Without lockersh, the hold names the job's eldest process, and does not depend on the parent. If the
// parent is killed while the job is still stopped, the executor kills all processes in the parent's
// session. CRIU and the stopped job would otherwise stay behind.
package executor

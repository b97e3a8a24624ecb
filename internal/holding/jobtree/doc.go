// Package jobtree has the rules for the processes of a job: when they are paused, when they are ended,
// and when the job is over.
//
// [Rules.Step] is a pure function from an [Event] and a [View] of the host to a list of actions. It
// reads no clock and makes no system call. Package job provides the view, and carries the actions
// out. So the scripts in testdata can show every rule, and a simulation can try them on random trees.
//
// The rules run in the subreaper directly above the job: the shepherd if there is one, and otherwise
// the wrapper. Comments call the [Rules] of one job its job tree.
//
// # Invariants
//
//   - No process is ended unless the job was asked to end, has lost its lock, or its [Terms] say so.
//   - After the deadline, a process runs only if the job is over, or a process pins it ([Process.Pins]).
//   - After a pause, all processes run as before. A process that somebody else had stopped stays stopped.
//   - A process with a Watcher gets SIGSTOP only if the lock could move, or for an outer job.
//   - A job that is ended during a pause takes no further step. Only its relays run again ([Process.Relays]).
//   - A relay gets SIGKILL only after a signal that it passes on, and after SIGALRM.
//   - With Terms.WaitSession, no job is over while a child in its session may have the work pipe. Unless the command
//     has ended with status 0, no job is over while any child is left in its session.
//   - A process of Progress.Freed is never ended. It takes part in a pause only if an outer job has asked for that pause.
//   - A job that has lost its lock is over only when all its processes have ended. That includes its daemons,
//     as far as a signal reaches them.
package jobtree

// Package job runs one command on behalf of a lock holder, and ends the command if the lock is
// lost. The package is not tied to locks: it works for any resource that can be lost.
//
// The calling process ("we") is the wrapper of the command. The command must not notice the
// wrapper. Standard streams, further inherited descriptors, environment, working directory,
// terminal, job control, signals and exit status are the same as without it. The wrapper adds only
// one thing: after [Job.Lost], it ends the command and everything that the command started.
//
// # Process groups and the terminal
//
// The command stays in our process group. So the signals that shells, terminals, timeout, make and
// batch systems send to the group reach the command as they would without us. This includes SIGKILL
// and SIGSTOP. We pass on only the signals that were sent to us alone. To tell the two kinds apart,
// we keep an idle process in the group, the witness. If the witness has received a signal too, that
// signal was sent to the group.
//
// # The gate
//
// A lock can be tied to the pid of the command. Then that process must exist before the lock is
// granted, but it must not execute the command before the grant. [Prepare] starts the process,
// which then waits. This package calls that "waiting at the gate". [Job.Open] lets it execute the
// command. The program that uses this package calls [AtGate] first in main.
//
// # Ending the command
//
// We are a subreaper (prctl(2), PR_SET_CHILD_SUBREAPER): processes that the command leaves
// behind become our children. So as long as we live, we can find every descendant, even in
// another session or group. If we are killed, the kernel kills the command (PR_SET_PDEATHSIG).
//
// A command can also be ended from outside its wrapper. A [Guard] is a process that kills the command
// at a deadline, even if we hang. A [Foreign] watches and ends a command that is not our child.
//
// # macOS and FreeBSD
//
// FreeBSD also has subreapers and a parent-death signal (procctl(2)). macOS has neither. There, a
// helper process kills the command if we are killed. On macOS, we also cannot tell whether an
// orphan is our descendant, unless we saw it before its parent ended. If an unknown orphan is in
// our session, it counts as a running descendant, but gets no signal.
//
// Neither system has a [Guard] or pidfds. To detect a reused pid, we compare start times.
//
// # Invariants
//
// We never send a signal to our whole process group. We signal a process only while it is certain
// to be the command or a descendant. When [Job.Done] is closed, the Job's goroutines have ended.
// There is one exception: if some processes have survived SIGKILL (Exit.Left is above 0), two
// goroutines run until these processes end.
//
// The command is executed only after Open, and only while we live.
//
// A program runs one Job at a time. Meanwhile it must not wait for other children, because the
// Job reaps all children.
package job

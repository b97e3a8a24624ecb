// Package job runs one command, and ends the command when the caller loses the lock, or
// another resource that the caller holds for the command.
//
// This process is the wrapper of the command. The command must not notice the wrapper. Standard
// streams, further inherited descriptors, environment, working directory, terminal, job
// control, signals and exit status are the same as without it. The wrapper adds only one thing:
// after [Job.Lost], it ends the command and everything that the command started.
//
// # Process groups and the terminal
//
// The command stays in our process group. So the signals that shells, terminals, timeout, make
// and batch systems send to the group reach the command as they would without us. This
// includes SIGKILL and SIGSTOP. We pass on only the signals that were sent to us alone. A
// [witness] shows which ones these are.
//
// # The gate
//
// A lock may belong to the command's process. Then that process must exist before the lock is
// granted, but it must not execute the command before the grant. [Prepare] starts the process,
// which then waits (at the gate, in the words of this package). [Job.Open] lets it execute the
// command. The program that uses this package calls [AtGate] first in main.
//
// # The end
//
// We are a subreaper (prctl(2), PR_SET_CHILD_SUBREAPER): processes that the command leaves
// behind become our children. So as long as we live, we can find every descendant, even in
// another session or group. If we are killed, the kernel kills the command (PR_SET_PDEATHSIG).
//
// # macOS and FreeBSD
//
// FreeBSD has a subreaper and a signal for the parent's death too (procctl(2)). macOS has
// neither. There, a helper process kills the command if we are killed. On macOS, we also cannot
// tell whether an orphan is our descendant, unless we have seen it before. If such an unknown
// orphan is in our session, it counts as a running descendant, but gets no signal.
//
// Neither system has a [Guard] or pidfds. To detect a reused pid, we compare start times.
//
// # Invariants
//
// The wrapper's own process group is never signalled. A process is signalled only
// while it is certain to be the command or a descendant. When Done is closed, the Job's
// goroutines have ended. There is one exception: if Exit.Left is above 0, two of them run
// until the remaining processes end.
//
// The command is executed only after Open, and only while we live.
//
// A program runs one Job at a time. Meanwhile it must not wait for other children, because the
// Job reaps all children.
package job

// Package pidprobe answers one question: has that process ended?
//
// Its names may change with each release.
//
// # What a process is
//
// Pids are reused. So a [Process] is identified by its pid, its start time and the boot id of
// its kernel. If the pid now has another start time or boot id, the original process has
// ended. A process is dead as soon as its last thread has ended, even while it is a zombie: it
// holds nothing and never runs again. If only the first thread has ended, and other threads
// still run, the process is alive, although ps shows it as defunct.
//
// Except in [Locate] and with Process.Bare, all pids are those of our own pid namespace. A node that checks the
// processes of a host must run in the host's pid namespace.
//
// # Only a certain death counts
//
// Callers free a lock or kill a command when the [Verdict] is [Dead]. So the verdict in every
// uncertain case is [Unknown], the zero value. Examples: no answer, an unreachable host, a /proc
// that hides the process or belongs to another pid namespace.
//
// # Three ways to ask
//
//   - [Check] looks once, on this host.
//   - [Watcher] waits for the end of any number of processes on this host. It has one pidfd
//     (pidfd_open(2)) for each process in one epoll set. So waiting needs no processor time,
//     and the kernel reports a death at once.
//   - [Client] asks the [Server] of another host. They use the pidstat protocol of
//     IPC::Locker, with one datagram for the question and one for the answer.
//
// # Death notices from another host
//
// [Client.AwaitDeath] asks once a second. A flag bit in each question subscribes to a notice
// of the death; IPC::Locker's servers ignore that bit. If a [Server] accepts the
// subscription, it watches the process with a [Watcher], and adds the process's birth to the
// answer. The birth is a text that distinguishes the process from others with the same pid. An
// answer without a birth means that no notice will come.
//
// When the process ends, the server sends the client one datagram, the notice. The notice only
// means "ask again", so a forged one does no harm. The client repeats the question, with the
// birth, and believes only the answer to it. If a new process has reused the pid, its birth
// differs, so the server still reports the death. The comparison needs no state on the server:
// it also works after a restart, or after the subscription has expired.
//
// Each question renews the subscription. The server drops a subscription that is not renewed
// for five seconds. The client keeps asking once a second, so the loss of one datagram does
// little harm. If a notice is lost, the client learns of the death from its next question, up
// to a second later. The same is true if the server was restarted, has too many subscriptions,
// or is IPC::Locker's own.
//
// # macOS and FreeBSD
//
// On these systems, [Check] and [Await] use sysctl(3) and kqueue(2), and start times are in
// microseconds. [Watcher], [Server] and [Locate] exist only on Linux.
//
// # Invariants
//
// A process is reported dead at most once for each [Watcher.Watch], and never while it lives.
//
// [Signal] reaches the intended process or none. The exception is a kernel without pidfds:
// there, a process that reuses the pid just before kill(2) may get the signal.
//
// The server sends at most one answer for each question, to the address that the question came
// from. An answer is longer than its question by at most the server's host name, a birth, and a
// few bytes. If the question asks for a notice of the death, the server may later send one more
// datagram, which is about as long as an answer.
package pidprobe

// Package nothread replaces the stack trace with which the Go runtime ends a program that gets no thread.
// The program prints one line instead, and exits with threads.ExitStatus. Importing the package is enough.
//
// The runtime starts threads before any init function runs, and no code can recover from that failure. So
// the linker installs a filter for the runtime's own writes, through a variable that Go keeps for such uses:
// see overrideWrite in runtime/time_nofake.go. This happens only on Linux, where threads count as processes.
package nothread

// Advice is the cause of the failure, and what the user can do.
const Advice = "the limit of tasks is reached; raise ulimit -u or TasksMax=, or start fewer jobs at once"

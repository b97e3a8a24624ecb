// Package bsdproc reads and watches the processes of macOS and FreeBSD, with sysctl(3) and
// kqueue(2). On Linux it is empty: see package procfs.
//
// These systems have no pidfd for a process that another program has started. So a pid and a
// start time identify a process.
//
// Invariants: a process keeps its start time when the clock is set. ErrGone means that the
// process has certainly ended. After any other error, its state is unknown.
package bsdproc

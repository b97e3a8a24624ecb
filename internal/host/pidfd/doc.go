// Package pidfd signals and watches a process of Linux without confusing it with a later process
// that has the same pid.
//
// The order matters: first open a handle, then check that the pid still belongs to the process that
// you mean, and then use the handle. If the check passes, the handle refers to that process for ever.
//
// Linux before 5.3 has no pidfd_open(2), a seccomp filter can forbid it, and descriptors can run out.
// A handle then compares start times instead. That leaves the moment between the comparison and
// kill(2), in which the process would have to end, and its pid be reused.
package pidfd

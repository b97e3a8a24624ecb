// Package history records what clients and the nemesis (the fault injector) did, and the answers
// they got, all on one clock. It also reads stored histories.
//
// As in Jepsen, the "process" of an operation is a number that stands for a client, not a process
// of the operating system. An operation takes two lines of a history: its call and its return.
//
// Invariant: a call is stamped before anything is sent, and a return after everything was read.
// So the cluster handled the operation at some time between the two stamps.
package history

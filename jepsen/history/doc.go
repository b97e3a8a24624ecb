// Package history records what clients and the nemesis (the fault injector) did, and the answers
// they got, all on one clock. It also reads stored histories.
//
// Invariant: a call is stamped before anything is sent, and a return after everything was read.
// So the cluster handled the operation at some time between the two stamps.
package history

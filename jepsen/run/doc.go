// Package run does one run: it starts a sandbox, a cluster, clients, faults (the nemesis) and
// observers. It also stores and loads the history and the verdicts of a run.
package run

// Package run carries out one test run. It creates a sandbox (new network, mount and pid
// namespaces), and starts a cluster, clients, faults (the nemesis) and observers in it. It also
// stores and loads the history and the verdicts of a run.
package run

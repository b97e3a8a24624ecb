// Package db runs the cluster under test on one machine. Each lockerd process has its own
// simulated host (see package netns) and its own disk (see package disk). The package also has
// the functions that observe and control the nodes from outside.
//
// Package systest/farm also starts clusters. db does not use it, because farm shares the API's types
// with lockerd, and the harness must stay independent of the server that it checks.
package db

// Package nemesis injects faults into a cluster and heals them.
//
// Each fault returns a description of what it did to which nodes, for the history. Some faults also
// verify that they had an effect, because a fault without effect would make a run pass for the
// wrong reason.
package nemesis

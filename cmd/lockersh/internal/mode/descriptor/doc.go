// Package descriptor is dflock's form with a descriptor. The hold lasts exactly as long as the kernel's lock.
//
// dflock starts a keeper, gives it the descriptor, and ends with the keeper's answer. The keeper takes the cluster's lock
// and then the kernel's, and closes the descriptor. From then on it is the holder of --stdio, whose input ends with the
// kernel's lock. The name of the hold's owner says which file that is, so the node can replace a killed keeper.
//
// Invariants:
//   - The keeper itself calls flock(2), so the kernel lists the lock under the pid that the hold names.
//   - Another process releases a hold only if it has ended that hold's kernel lock itself, or if the keeper is dead too.
//     A living keeper may be just about to take its kernel lock.
//   - A call without -n and -w ends only with the lock, or with a refusal. It outlasts an outage, and the kill of its keeper.
package descriptor

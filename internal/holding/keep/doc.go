// Package keep takes a job from its request to its exit. It is the only driver of package holder: lockersh
// runs it with real processes, and the simulation of the cluster with a model of them.
//
// The driver decides nothing. [CommandCall.Run] makes one attempt after the other, as holder.Attempts says. While
// the work runs, one loop turns whatever happens into events, and one switch carries the actions out: see
// driver.go. A new rule belongs in package holder, where the scripts reach it.
//
// The driver reaches its host only through the interfaces in host.go. The options and the messages stay
// with the caller, which passes an [Attempt] and a [Frontend].
//
// The end of a context stands for the end of the process: the driver then returns without a release.
package keep

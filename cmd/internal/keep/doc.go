// Package keep keeps a lock for as long as its work lasts. It is the driver of package holder, and
// connects those rules with the client, the job, the relay of --docker, and lockersh.
//
// The driver decides nothing. One loop turns whatever happens into events, and one switch carries the
// actions out: see driver.go. A new rule belongs in package holder, where the scripts and the simulation
// reach it.
//
// Each function in start.go runs the driver from one of the holder's start states, and returns when the
// process should exit. The options and the messages stay with the caller, which passes a [Frontend].
package keep

// Package model specifies what a lock service may answer. Each specification is a state machine.
// The linearizability checker porcupine searches for a sequence of the operations in which the
// machine gives all the recorded answers. In this package, "token" means a fencing token, which
// lockerd calls a fence.
//
// The package imports nothing of the product, and does not depend on how the product works.
package model

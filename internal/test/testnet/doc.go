// Package testnet makes networks for tests on Linux: a bridge in the network namespace of this process,
// and hosts that each have a namespace of their own.
//
// Invariants:
//   - It changes no real network: the process must run in an empty network namespace.
//   - A host's namespace has no name, so the kernel removes it when its last user ends.
package testnet

//go:build darwin || freebsd

package local

// withoutAdopting only calls f: there is no lockerd for these systems.
func withoutAdopting(f func()) { f() }

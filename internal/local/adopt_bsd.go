//go:build darwin || freebsd

package local

// withoutAdopting only calls f. lockerd does not run on these systems, so this process cannot adopt
// a local server by accident.
func withoutAdopting(f func()) { f() }

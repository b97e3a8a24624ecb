//go:build darwin || freebsd

package outsiders

// withoutAdopting only calls f, because these systems run none of the orphans that need it on Linux.
func withoutAdopting(f func()) { f() }

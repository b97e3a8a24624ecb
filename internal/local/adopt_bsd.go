//go:build darwin || freebsd

package local

// withoutAdopting only calls f. The Linux version also keeps this process from becoming the parent of
// a local server, which starts as an orphan. That cannot happen here: lockerd does not run on these
// systems.
func withoutAdopting(f func()) { f() }

//go:build darwin || freebsd

package local

// withoutAdopting only calls f. The Linux version also keeps this process from becoming the parent of
// a local server, which starts as an orphan. These systems have no local server, because lockerd
// does not run on them.
func withoutAdopting(f func()) { f() }

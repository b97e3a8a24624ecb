//go:build !linux

package continued

// Find finds nothing, because only Linux continues jobs.
func Find(pid int32) (ours int32, doubt error) { return 0, nil }

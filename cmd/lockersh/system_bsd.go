//go:build darwin || freebsd

package main

// isThread returns false: on these systems, pidprobe.Lookup finds only processes.
func isThread(int32) bool { return false }

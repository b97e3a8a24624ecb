//go:build !linux

package threads

// Room is always true, because only Linux counts threads as processes.
func Room(int) bool { return true }

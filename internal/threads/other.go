//go:build !linux

package threads

// Room is always true, because only Linux counts threads as processes.
func Room(int) bool { return true }

// Trim does nothing, for the same reason.
func Trim(_, _ int) {}

// Calm does nothing, because only Linux has a timer slack.
func Calm() {}

// Punctual does nothing, like Calm.
func Punctual() {}

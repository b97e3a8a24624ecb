//go:build darwin || freebsd

package job

import "os"

// WaitsForUs returns a non-empty text if ancestor is this process itself, and otherwise "". Only
// the Linux version can also tell whether the parent, or a process further up, is blocked until this
// process exits.
func WaitsForUs(ancestor int) (state string) {
	if ancestor == os.Getpid() {
		return "waits"
	}
	return ""
}

// LeaveEndedJob does nothing, because these systems have no shepherd.
func LeaveEndedJob(int) {}

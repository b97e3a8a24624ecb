//go:build darwin || freebsd

package job

import "os"

// WaitsForUs returns a non-empty text if ancestor is this process itself, and otherwise "". Only
// the Linux version can also tell whether a real ancestor is blocked until this process exits.
func WaitsForUs(ancestor int) (state string) {
	if ancestor == os.Getpid() {
		return "waits"
	}
	return ""
}

//go:build darwin || freebsd

package job

import "os"

// WaitsForUs returns a text if the process is this one, and otherwise "". On Linux it also
// recognises ancestors that wait for this process.
func WaitsForUs(ancestor int) (state string) {
	if ancestor == os.Getpid() {
		return "waits"
	}
	return ""
}

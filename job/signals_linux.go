package job

import "syscall"

const lastSignal = 64

// harmless reports whether this system ignores a signal by default, although other systems do not.
// Only macOS and FreeBSD have such signals: see signals_bsd.go.
func harmless(syscall.Signal) bool { return false }

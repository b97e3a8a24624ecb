package job

import "syscall"

const lastSignal = 64

// harmless reports whether a signal is one of those that only this kind of system ignores by default.
// Only macOS and FreeBSD have such signals: see signals_bsd.go.
func harmless(syscall.Signal) bool { return false }

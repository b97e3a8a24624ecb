package job

import "syscall"

const lastSignal = 64

// harmless is always false on Linux. It is for signals that only macOS and FreeBSD ignore by
// default: see signals_bsd.go.
func harmless(syscall.Signal) bool { return false }

package job

import "syscall"

const lastSignal = 64

// harmless reports whether a signal has no effect by default on this system, although it ends a
// process on other systems.
func harmless(syscall.Signal) bool { return false }

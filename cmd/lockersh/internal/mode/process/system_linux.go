package process

import (
	"syscall"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/pidprobe"
)

// isThread reports whether pid is the id of a thread other than the main thread of its process.
func isThread(pid int32) bool { return procfs.Check() == nil && procfs.IsThread(int(pid)) }

func signalProcess(p pidprobe.Process, sig syscall.Signal) error { return pidprobe.Signal(p, sig) }

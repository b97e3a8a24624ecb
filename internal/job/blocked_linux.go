package job

import (
	"slices"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/pidfd"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// signal does nothing if the process has left its parent, because its pid may then have been reused.
func (p descendant) signal(sig syscall.Signal) {
	_ = pidfd.Signal(p.pid, sig, func() bool { return slices.Contains(procfs.Of(p.parent).Children(), p.pid) })
}

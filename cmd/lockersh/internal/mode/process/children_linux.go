package process

import (
	"os"
	"slices"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/pidprobe"
)

// children are the processes that some shells have started since this process began, with their descendants.
// A daemon is not among them, because it has left the session.
type children struct {
	shells lineage
	since  uint64 // in the ticks of pidprobe.Process.Start
	known  []pidprobe.Process
}

func newChildren(shells lineage) *children {
	self, _ := pidprobe.Lookup(int32(os.Getpid())) // it fails only without /proc, where no children are found
	return &children{shells: shells, since: self.Start}
}

// follow returns the living children. An orphan counts if an earlier call has seen it.
func (c *children) follow() []pidprobe.Process {
	var found []pidprobe.Process
	seen, list := map[int32]bool{int32(os.Getpid()): true}, procfs.ChildLister()
	var visit func(p pidprobe.Process, isShell bool)
	visit = func(p pidprobe.Process, isShell bool) {
		stat, err := procfs.Read(int(p.PID))
		isDaemon := !isShell && stat.Session == p.PID
		if seen[p.PID] || err != nil || isDaemon || pidprobe.Check(p) == pidprobe.Dead {
			return
		}
		seen[p.PID] = true
		if !isShell {
			found = append(found, p)
		}
		pids, _ := list(procfs.Of(p.PID)) // the next call looks again
		for _, pid := range pids {
			child, err := pidprobe.Lookup(int32(pid))
			if err == nil && child.Start >= c.since && !c.shells.has(child.PID) {
				visit(child, false)
			}
		}
	}
	for _, p := range slices.Concat(c.shells, c.known) {
		visit(p, c.shells.has(p.PID))
	}
	c.known = found
	return found
}

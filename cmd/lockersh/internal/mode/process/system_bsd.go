//go:build darwin || freebsd

package process

import (
	"syscall"
	"time"

	"github.com/lockerd/lockerd/pidprobe"
)

// findLineage finds no subshells: only the Linux version can recognise them.
func findLineage(p pidprobe.Process) (l lineage, inside bool) { return lineage{p}, false }

func (l lineage) inTurn() lineage { return l }

// isThread returns false: on these systems, pidprobe.Lookup finds only processes.
func isThread(int32) bool { return false }

func signalProcess(p pidprobe.Process, sig syscall.Signal) error {
	if pidprobe.Check(p) == pidprobe.Dead {
		return pidprobe.ErrDead
	}
	return syscall.Kill(int(p.PID), sig)
}

// tellerRuns cannot list processes. A teller for each repeated call would pile up.
func tellerRuns(...string) bool { return true }

// children finds no processes: only the Linux version can list them.
type children struct{}

func newChildren(lineage, time.Duration) *children { return nil }

func (*children) follow() []pidprobe.Process { return nil }

package checkpoint

import (
	"cmp"
	"errors"
	"fmt"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/pidfd"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// catches reports whether a process has a handler for a signal (SigCgt of
// proc_pid_status(5)).
func catches(pid int, sig syscall.Signal) bool {
	mask, err := procfs.Of(pid).Signals("SigCgt")
	return err == nil && mask>>(sig-1)&1 == 1
}

// signalAll sends a signal to all processes of a manifest. It skips processes that have ended. After
// an error, it goes on with the other processes, and returns the first error.
//
// If the signal is SIGTERM, processes that catch it are killed instead. Programs such as sort and
// make would otherwise remove their temporary files, which a restart needs.
func signalAll(m *Manifest, sig syscall.Signal) (first error) {
	for _, p := range m.Processes {
		if err := signalOne(p, sig); err != nil && !errors.Is(err, syscall.ESRCH) && !errors.Is(err, syscall.ENOENT) {
			first = cmp.Or(first, fmt.Errorf("send process %d signal %d: %w", p.PID, int(sig), err))
		}
	}
	return first
}

// signalOne signals one process for signalAll. If the process has ended, the error is ESRCH or ENOENT.
func signalOne(p Process, sig syscall.Signal) error {
	process := pidfd.Open(p.PID)
	defer process.Close()
	now, err := readProcess(p.PID)
	if err != nil {
		return err
	}
	if now.start != p.Start {
		return syscall.ESRCH
	}
	if sig == syscall.SIGTERM && catches(p.PID, sig) {
		sig = syscall.SIGKILL
	}
	return process.Signal(sig)
}

//go:build darwin || freebsd

package pidprobe

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/bsdproc"
	"github.com/lockerd/lockerd/internal/rules/ident"
)

// Check reports whether a process of this host is alive.
func Check(p Process) Verdict {
	if p.PID < 1 {
		return Unknown
	}
	if p.ofAnotherBoot() {
		return Dead
	}
	now, err := bsdproc.Read(int(p.PID))
	switch {
	case errors.Is(err, bsdproc.ErrGone):
		return Dead
	case err != nil:
		return Unknown
	case now.Ended || ident.StartsDiffer(p.Start, now.Start):
		return Dead
	}
	return Alive
}

// Await waits until a process of this host has ended, and then returns nil. It returns [ErrPID] if
// the pid is below 1, and the context's error if the context ends first.
func Await(ctx context.Context, p Process) error {
	if p.PID < 1 {
		return ErrPID
	}
	return bsdproc.Await(ctx, int(p.PID), func() bool { return Check(p) == Dead })
}

// Signal sends a signal to a process of this host. It returns [ErrDead] if the process has
// ended, and [ErrUnsure] if the field Start of p is not given or cannot be compared. It reads
// the start time just before kill(2), so a pid that is reused in between may get the signal.
func Signal(p Process, sig syscall.Signal) error {
	if p.PID < 1 {
		return ErrPID
	}
	var err error
	switch v := Check(p); {
	case p.Start == 0 || v == Unknown:
		err = ErrUnsure
	case v == Dead:
		err = ErrDead
	default:
		if err = syscall.Kill(int(p.PID), sig); err == syscall.ESRCH {
			err = ErrDead
		}
	}
	if err != nil {
		return fmt.Errorf("cannot send signal %d to process %d: %w", int(sig), p.PID, err)
	}
	return nil
}

func readStat(pid int32) (stat, bool) {
	p, err := bsdproc.Read(int(pid))
	return stat{start: p.Start, dead: p.Ended, stopped: p.Stopped}, err == nil
}

func (p Process) compare(st stat) error {
	if ident.StartsDiffer(p.Start, st.start) {
		return ErrDead
	}
	return nil
}

func (stat) nameable(int32) bool { return true }

var bootID = sync.OnceValue(bsdproc.Boot)

// Here returns a name for the scope in which our pids are valid: the boot id, or "" if it is
// not known. The name is different on every machine. So a node can compare names to find
// out whether it can watch our processes.
func Here() string { return bootID() }

// isKnownToRun saves nothing here, because readStat makes a single call.
func isKnownToRun(int32) bool { return false }

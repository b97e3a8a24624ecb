package pidprobe

import (
	"errors"
	"fmt"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/pidfd"
)

// Signal sends a signal to a process of this host. It returns [ErrDead] if the process has ended,
// and [ErrUnsure] if the field Start of p is not given or cannot be compared.
//
// Signal uses a pidfd, so a new process that has reused the pid never gets the signal. Linux before
// 5.3 has no pidfds. There, Signal reads the start time and then calls kill(2), and a process that
// reuses the pid in between may get the signal.
func Signal(p Process, sig syscall.Signal) error {
	if p.PID < 1 {
		return ErrPID
	}
	if err := signal(p, sig); err != nil {
		return fmt.Errorf("cannot send signal %d to process %d: %w", int(sig), p.PID, err)
	}
	return nil
}

func signal(p Process, sig syscall.Signal) error {
	if p.Start == 0 {
		return ErrUnsure
	}
	if p.ofAnotherBoot() {
		return ErrDead
	}
	process := pidfd.Open(int(p.PID))
	defer process.Close()
	st, ok := readStat(p.PID)
	switch {
	case process.Ended():
		return ErrDead
	case !ok:
		return ErrUnsure
	case st.dead:
		return ErrDead
	}
	err := p.compare(st)
	if err != nil {
		return err
	}
	err = process.Signal(sig)
	if errors.Is(err, unix.ESRCH) {
		return ErrDead
	}
	return err
}

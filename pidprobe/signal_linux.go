package pidprobe

import (
	"errors"
	"fmt"
	"syscall"

	"golang.org/x/sys/unix"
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

// pidfdOpen is a variable so that tests can make it fail.
var pidfdOpen = unix.PidfdOpen

func signal(p Process, sig syscall.Signal) error {
	if p.Start == 0 {
		return ErrUnsure
	}
	if p.ofAnotherBoot() {
		return ErrDead
	}
	fd, err := pidfdOpen(int(p.PID), 0)
	switch err {
	case nil:
		defer unix.Close(fd)
	case unix.ENOSYS:
		fd = -1
	case unix.ESRCH, unix.EINVAL, unix.ENOENT:
		// EINVAL, or ENOENT from newer kernels: the number now belongs to a thread of another
		// process.
		return ErrDead
	default:
		return err
	}
	st, ok := readStat(p.PID)
	switch {
	case !ok && fd >= 0 && ended(fd), !ok && fd < 0 && unix.Kill(int(p.PID), 0) == unix.ESRCH:
		return ErrDead
	case !ok:
		return ErrUnsure
	case st.start != p.Start || st.dead:
		return ErrDead
	}
	if fd >= 0 {
		err = unix.PidfdSendSignal(fd, sig, nil, 0)
	} else {
		err = unix.Kill(int(p.PID), sig)
	}
	if errors.Is(err, unix.ESRCH) {
		return ErrDead
	}
	return err
}

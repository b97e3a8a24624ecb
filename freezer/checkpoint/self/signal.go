package self

import (
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/host/pidfd"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// Signals that ask a program to checkpoint itself: SIGRTMIN+6 and +7 of glibc.
//
// DragonFly BSD's numbers for them, 33 and 34, are taken on Linux.
const (
	SIGCKPT     = batch.Save       // the program runs on afterwards
	SIGCKPTEXIT = batch.SaveAndEnd // the program ends afterwards
)

// markName is the name of a memfd (memfd_create(2)). A Go program that handles the signals keeps it
// open, as a mark for [Catches]. The memfd is checkpointed with the program.
const markName = "lockerd looks at SIGCKPT"

// Notify passes [SIGCKPT] and [SIGCKPTEXIT] on to the channel c (see [signal.Notify]). It also
// marks this process, so that [Catches] returns true for these signals.
func Notify(c chan<- os.Signal) error {
	// The descriptor stays open as long as the process lives.
	if _, err := unix.MemfdCreate(markName, unix.MFD_CLOEXEC); err != nil {
		return fmt.Errorf("mark this process as one that handles SIGCKPT: %w", err)
	}
	signal.Notify(c, SIGCKPT, SIGCKPTEXIT)
	return nil
}

// Catches says whether a process has a handler for a signal. A Go program has a handler for
// every real-time signal, even for those that it does not use. So a process that catches all
// real-time signals counts only if it has called [Notify].
func Catches(pid int, sig syscall.Signal) (bool, error) {
	caught, err := procfs.Of(pid).Signals("SigCgt")
	if err != nil {
		return false, fmt.Errorf("read the signal handlers of process %d: %w", pid, err)
	}
	if sig < 1 || caught>>(sig-1)&1 == 0 {
		return false, nil
	}
	if caught&realTimeMask != realTimeMask {
		return true, nil
	}
	return hasMark(pid)
}

// realTimeMask selects the real-time signals 35 to 64 in a signal mask such as SigCgt.
const realTimeMask = ^uint64(1<<34 - 1)

// Forward sends sig to one process of root's tree that catches it ([Catches]): the one nearest to
// root. It returns that process's pid, or 0 if no process catches the signal.
func Forward(root int, sig syscall.Signal) (pid int, err error) {
	all, err := checkpoint.Processes(root)
	if err != nil {
		return 0, err
	}
	for _, pid := range all {
		if sent, err := forward(pid, sig); sent || err != nil {
			return pid, err
		}
	}
	return 0, nil
}

// forward sends sig to a process if the process catches it, and reports whether it did. A process
// that has ended, or that we may not examine, is no error.
func forward(pid int, sig syscall.Signal) (sent bool, err error) {
	process := pidfd.Open(pid)
	defer process.Close()
	caught, err := Catches(pid, sig)
	if outOfReach(err) {
		return false, nil
	}
	if !caught || err != nil {
		return false, err
	}
	err = process.Signal(sig)
	switch err {
	case nil:
		return true, nil
	case unix.ESRCH:
		return false, nil
	default:
		return false, fmt.Errorf("send process %d signal %d: %w", pid, int(sig), err)
	}
}

// hasMark reports whether a process has called [Notify].
func hasMark(pid int) (bool, error) {
	files, err := procfs.Of(pid).OpenFiles()
	for _, name := range files {
		if strings.HasPrefix(name, "/memfd:"+markName) {
			return true, nil
		}
	}
	return false, err
}

// outOfReach reports whether err means that a process has ended, or that we may not examine it.
func outOfReach(err error) bool {
	return errors.Is(err, unix.ESRCH) || errors.Is(err, os.ErrNotExist) || errors.Is(err, os.ErrPermission)
}

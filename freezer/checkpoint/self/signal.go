package self

import (
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/batch"
)

// Signals that ask a program to checkpoint itself: SIGRTMIN+6 and +7 of glibc.
const (
	SIGCKPT     = batch.Save       // the program runs on afterwards
	SIGCKPTEXIT = batch.SaveAndEnd // the program ends afterwards
)

// markName is the name of a file in memory. A Go program that handles the signals keeps this
// file open, as a mark for [Catches]. The file is checkpointed with the program.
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
	dir := "/proc/" + strconv.Itoa(pid)
	text, err := os.ReadFile(dir + "/status")
	if err != nil {
		return false, fmt.Errorf("read the signal handlers of process %d: %w", pid, err)
	}
	_, rest, _ := strings.Cut(string(text), "\nSigCgt:\t")
	word, _, _ := strings.Cut(rest, "\n")
	caught, err := strconv.ParseUint(word, 16, 64)
	if err != nil {
		return false, fmt.Errorf("read the signal handlers of process %d: SigCgt is %.40q", pid, word)
	}
	if sig < 1 || caught>>(sig-1)&1 == 0 {
		return false, nil
	}
	if caught&realTimeMask != realTimeMask {
		return true, nil
	}
	return hasMark(dir + "/fd")
}

// realTimeMask has the bits of the signals 35 to 64.
const realTimeMask = ^uint64(1<<34 - 1)

// Forward looks in a process tree for the eldest process that catches a signal ([Catches]). It
// sends the signal to the process that it has found, and returns the pid of that process. If
// no process catches the signal, Forward returns 0.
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

// forward reports whether it has sent the signal to the process. It is no error if the process
// has ended.
func forward(pid int, sig syscall.Signal) (sent bool, err error) {
	// Open the pidfd first. It always means the same process. If that process ends, and
	// Catches reads about a new process with the same pid, the signal goes nowhere.
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return false, nil
	}
	defer unix.Close(fd)
	if caught, err := Catches(pid, sig); !caught || err != nil {
		return false, nil
	}
	switch err := unix.PidfdSendSignal(fd, sig, nil, 0); err {
	case nil:
		return true, nil
	case unix.ESRCH:
		return false, nil
	default:
		return false, fmt.Errorf("send process %d signal %d: %w", pid, int(sig), err)
	}
}

func hasMark(dir string) (bool, error) {
	names, err := os.ReadDir(dir)
	if err != nil {
		return false, err
	}
	for _, n := range names {
		if link, _ := os.Readlink(dir + "/" + n.Name()); strings.HasPrefix(link, "/memfd:"+markName) {
			return true, nil
		}
	}
	return false, nil
}

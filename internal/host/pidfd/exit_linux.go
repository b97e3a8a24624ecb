package pidfd

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// flagExiting is PF_EXITING. A process has it before its files are closed.
const flagExiting = 0x4

// exitCodeField is the number of exit_code in proc_pid_stat(5).
const exitCodeField = 52

// An Exit learns how a process ends that is not our child. A nil Exit learns nothing.
type Exit struct{ h *Handle }

// WatchExit must be called before the process is reaped. It returns nil if there is no pidfd for the process.
func WatchExit(pid int) *Exit {
	h := Open(pid)
	if h == nil || h.fd < 0 {
		return nil
	}
	return &Exit{h}
}

// Status returns at once for a process that has not begun to exit. Otherwise it waits for the kernel's word, but
// not longer than patience. Linux 6.15 and later tell it as soon as the parent has reaped the process. Until then, every
// kernel shows an unclean end to the process's user and to root. As in a shell, a signal gives 128 plus its number.
func (e *Exit) Status(patience time.Duration) (status int, known bool) {
	told, known := e.WaitStatus(patience)
	return shellStatus(told), known
}

// WaitStatus is [Exit.Status] in the form of wait(2).
func (e *Exit) WaitStatus(patience time.Duration) (status syscall.WaitStatus, known bool) {
	if e == nil {
		return 0, false
	}
	deadline := time.Now().Add(patience)
	for pause := 100 * time.Microsecond; ; pause = min(2*pause, 10*time.Millisecond) {
		exiting, shown := e.inspect()
		reaped := unix.PidfdSendSignal(e.h.fd, 0, nil, 0) == unix.ESRCH // until then, /proc shows this process
		told, err := e.h.Status()
		switch {
		case err == nil:
			return told, true
		case shown != 0 && !reaped:
			return shown, true
		}
		ended := e.h.Ended()
		neverTells := ended && err != unix.EAGAIN
		if reaped || neverTells || !ended && !exiting || time.Now().After(deadline) {
			return 0, false
		}
		time.Sleep(pause)
	}
}

func shellStatus(s syscall.WaitStatus) int {
	if s.Signaled() {
		return 128 + int(s.Signal())
	}
	return s.ExitStatus()
}

// Await waits until the process or ctx has ended, and reports whether it has seen the end of the process. It occupies no thread.
func (e *Exit) Await(ctx context.Context) (ended bool) {
	if e == nil {
		return false
	}
	fd, err := unix.FcntlInt(uintptr(e.h.fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return false
	}
	_ = unix.SetNonblock(fd, true) // for Go's poller; without it, Read fails
	file := os.NewFile(uintptr(fd), "pidfd")
	defer file.Close()
	defer context.AfterFunc(ctx, func() { _ = file.Close() })()
	raw, err := file.SyscallConn()
	if err == nil {
		err = raw.Read(func(uintptr) bool { return e.h.Ended() })
	}
	return err == nil
}

// AwaitExiting waits until the process has begun to exit. It gives up after limit, or when the main thread of the
// process has slept for sleepLimit in all.
func (e *Exit) AwaitExiting(sleepLimit, limit time.Duration) {
	if e == nil || procfs.Check() != nil {
		return
	}
	const pause = 2 * time.Millisecond
	deadline := time.Now().Add(limit)
	for slept := time.Duration(0); slept < sleepLimit && time.Now().Before(deadline); time.Sleep(pause) {
		stat, err := procfs.Read(int(e.h.pid))
		if err != nil || stat.Flags&flagExiting != 0 || e.h.Ended() {
			return
		}
		if stat.State != 'R' && stat.State != 'D' {
			slept += pause
		}
	}
}

// inspect reads /proc. The status is 0 until the process has ended, and for other users.
func (e *Exit) inspect() (exiting bool, status syscall.WaitStatus) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", e.h.pid))
	if err != nil || procfs.Check() != nil {
		return false, 0
	}
	stat, err := procfs.Parse(text)
	const firstField = 3 // after the name
	fields := bytes.Fields(text[bytes.LastIndexByte(text, ')')+1:])
	if err != nil || len(fields) <= exitCodeField-firstField {
		return false, 0
	}
	code, err := strconv.ParseUint(string(fields[exitCodeField-firstField]), 10, 32)
	if err == nil && stat.Ended() {
		status = syscall.WaitStatus(code)
	}
	return stat.Flags&flagExiting != 0, status
}

// Close frees the descriptor.
func (e *Exit) Close() {
	if e != nil {
		e.h.Close()
	}
}

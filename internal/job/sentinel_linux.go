package job

import (
	"runtime"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// A sentinel tells us whether a signal was sent to our whole process group, or to us alone. It is an
// idle process in our group and session, with all signals blocked. A signal for the whole group stays
// pending in the sentinel, and has reached the command too. A signal for us alone is not pending there,
// and we must pass it on to the command. Without a sentinel, the command would get each signal for the
// group twice: once directly, and once from us.
//
// The sentinel is the program cat, which reads from a pipe of ours. It needs 1 MB of memory. It ends
// when we end, even if we are killed.
//
// The methods saw, unreported and end accept a nil sentinel. Every signal then counts as sent to us alone.
type sentinel struct {
	pid, pipe int
	before    uint64 // signals that earlier sentineles got, and that saw() has not reported yet
	stale     uint64 // signals that stay pending in this sentinel only because replace has failed
}

const (
	// groupSpread is how long a signal may take to reach all processes of a process group or a
	// control group.
	groupSpread  = 3 * time.Millisecond
	pendingPause = 500 * time.Microsecond
)

// sentinelProgram is a variable so that tests can make newSentinel fail.
var sentinelProgram = "/bin/cat"

func newSentinel() *sentinel {
	var ends [2]int
	err := unix.Pipe2(ends[:], unix.O_CLOEXEC)
	if err != nil {
		return nil
	}
	r, w := ends[0], ends[1]
	defer unix.Close(r)
	null, err := unix.Open("/dev/null", unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		_ = unix.Close(w)
		return nil
	}
	defer unix.Close(null)
	// Block all signals during the fork: a child inherits the signal mask of the forking thread.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var old unix.Sigset_t
	blockSignals(&old)
	pid, err := syscall.ForkExec(sentinelProgram, []string{"cat"}, &syscall.ProcAttr{Files: []uintptr{uintptr(r), uintptr(null), uintptr(null)}})
	_ = unix.PthreadSigmask(unix.SIG_SETMASK, &old, nil)
	if err != nil {
		_ = unix.Close(w)
		return nil
	}
	return &sentinel{pid: pid, pipe: w}
}

// saw reports whether a signal that we received was sent to the whole group. It waits at most the
// time spread for the signal to reach the sentinel.
func (w *sentinel) saw(s syscall.Signal, spread time.Duration) bool {
	if w == nil {
		return false
	}
	bit := uint64(1) << (s - 1)
	for until := time.Now().Add(spread); ; time.Sleep(pendingPause) {
		if w.pending()&bit != 0 {
			w.replace(^bit)
			return true
		}
		if w.before&bit != 0 {
			w.before &^= bit
			return true
		}
		if time.Now().After(until) {
			if w.stale&bit != 0 {
				w.replace(^bit) // try again, so that the next such signal can be told apart
			}
			return false
		}
	}
}

// forget removes a signal that the sentinel has received late. A signal to the group may reach
// the sentinel only after saw() has given up and returned false. If the signal stayed pending
// there, the next signal with the same number would count as sent to the whole group.
func (w *sentinel) forget(s syscall.Signal) { w.replace(^(uint64(1) << (s - 1))) }

// unreported returns the mask of the signals that the sentinel has received, and saw has not reported.
func (w *sentinel) unreported() uint64 {
	if w == nil {
		return 0
	}
	return w.before | w.pending()
}

// replace starts a new sentinel in place of this one, because the pending signals of another process
// cannot be cleared. The parameter keep is a signal mask: the old sentinel's signals in this mask
// are carried over in w.before.
//
// If no process can be started, the old sentinel stays, and its other signals become stale. A stale
// signal counts as sent to us alone: the command may get it twice, but never misses it.
func (w *sentinel) replace(keep uint64) {
	next := newSentinel()
	if next == nil {
		w.before &= keep
		w.stale |= w.pending() &^ keep
		return
	}
	next.before = (w.before | w.pending()) & keep
	w.end()
	*w = *next
}

// pending returns the mask of the signals that are pending in the sentinel, without the stale ones.
func (w *sentinel) pending() uint64 {
	mask, _ := procfs.Of(w.pid).Signals("ShdPnd")
	return mask &^ w.stale
}

// end kills the sentinel and reaps it, unless Job.wait reaps it first. The pid must still belong to
// the sentinel: after Job.wait has reported the end of the sentinel, call close instead.
func (w *sentinel) end() {
	if w == nil {
		return
	}
	w.close()
	_ = unix.Kill(w.pid, unix.SIGKILL)
	_, _ = reap(w.pid)
}

// close closes our end of the pipe.
func (w *sentinel) close() { _ = unix.Close(w.pipe) }

package job

import (
	"runtime"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/procfs"
	"golang.org/x/sys/unix"
)

// A witness tells us whether a signal was sent to our whole process group, or to us alone. It is an
// idle process in our group and session, with all signals blocked. A signal for the whole group stays
// pending in the witness, and has reached the command too. A signal for us alone is not pending there,
// and we must pass it on to the command. Without a witness, the command would get each signal for the
// group twice: once directly, and once from us.
//
// The witness is the program cat, which reads from a pipe of ours. It needs 1 MB of memory. It ends
// when we end, even if we are killed.
//
// The methods saw, unreported and end accept a nil witness. Every signal then counts as sent to us alone.
type witness struct {
	pid, pipe int
	before    uint64 // signals that earlier witnesses got, and that saw() has not reported yet
	stale     uint64 // signals that stay pending in this witness only because replace has failed
}

const (
	// groupSpread is how long a signal may take to reach all processes of a process group or a
	// control group.
	groupSpread  = 3 * time.Millisecond
	pendingPause = 500 * time.Microsecond
)

// witnessProgram is a variable so that tests can make newWitness fail.
var witnessProgram = "/bin/cat"

func newWitness() *witness {
	var ends [2]int
	if unix.Pipe2(ends[:], unix.O_CLOEXEC) != nil {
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
	var all, old unix.Sigset_t
	for i := range all.Val {
		all.Val[i] = ^all.Val[i]
	}
	_ = unix.PthreadSigmask(unix.SIG_SETMASK, &all, &old)
	pid, err := syscall.ForkExec(witnessProgram, []string{"cat"}, &syscall.ProcAttr{Files: []uintptr{uintptr(r), uintptr(null), uintptr(null)}})
	_ = unix.PthreadSigmask(unix.SIG_SETMASK, &old, nil)
	if err != nil {
		_ = unix.Close(w)
		return nil
	}
	return &witness{pid: pid, pipe: w}
}

// saw reports whether a signal that we received was sent to the whole group. It waits at most the
// time spread for the signal to reach the witness.
func (w *witness) saw(s syscall.Signal, spread time.Duration) bool {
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

// forget removes a signal that the witness has received late. A signal to the group may reach
// the witness only after saw() has given up and returned false. If the signal stayed pending
// there, the next signal with the same number would count as sent to the whole group.
func (w *witness) forget(s syscall.Signal) { w.replace(^(uint64(1) << (s - 1))) }

// unreported returns the mask of the signals that the witness has received, and saw has not reported.
func (w *witness) unreported() uint64 {
	if w == nil {
		return 0
	}
	return w.before | w.pending()
}

// replace starts a new witness in place of this one, because the pending signals of another process
// cannot be cleared. The parameter keep is a signal mask: the old witness's signals in this mask
// are carried over in w.before.
//
// If no process can be started, the old witness stays, and its other signals become stale. A stale
// signal counts as sent to us alone: the command may get it twice, but never misses it.
func (w *witness) replace(keep uint64) {
	next := newWitness()
	if next == nil {
		w.before &= keep
		w.stale |= w.pending() &^ keep
		return
	}
	next.before = (w.before | w.pending()) & keep
	w.end()
	*w = *next
}

// pending returns the mask of the signals that are pending in the witness, without the stale ones.
func (w *witness) pending() uint64 {
	mask, _ := procfs.Of(w.pid).Signals("ShdPnd")
	return mask &^ w.stale
}

// end kills the witness and reaps it, unless Job.wait reaps it first. The pid must still belong to
// the witness: after Job.wait has reported the end of the witness, call close instead.
func (w *witness) end() {
	if w == nil {
		return
	}
	w.close()
	_ = unix.Kill(w.pid, unix.SIGKILL)
	_, _ = reap(w.pid)
}

// close closes our end of the pipe.
func (w *witness) close() { _ = unix.Close(w.pipe) }

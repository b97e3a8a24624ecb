//go:build darwin || freebsd

package job

import (
	"io"
	"os"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/reexec"
)

// A witness is a process in our group and session. It gets the signals that were sent to the
// whole group, and so to the command too. If we get a signal and the witness does not, the signal
// was sent to us alone, and we must pass it on to the command.
//
// macOS does not show the pending signals of a process. So the witness runs this same program,
// catches the signals, and writes their numbers to a socket. It ends when we end.
//
// The methods saw, unreported and end accept a nil witness. Every signal then counts as sent to us alone.
type witness struct {
	pid    int
	socket *os.File
	got    uint64 // signals that the witness has got, and that saw() has not reported yet
}

const (
	witnessRole = "witness"

	// groupSpread is how long the witness may take to report a signal that was sent to the group.
	groupSpread  = 20 * time.Millisecond
	pendingPause = 500 * time.Microsecond
)

func newWitness() *witness {
	ours, sock, err := socketPair()
	if err != nil {
		return nil
	}
	pid, err := syscall.ForkExec(reexec.Program, []string{guardName, strconv.Itoa(sock), witnessRole}, &syscall.ProcAttr{})
	_ = unix.Close(sock)
	if err != nil {
		_ = ours.Close()
		return nil
	}
	w := &witness{pid: pid, socket: ours}
	if _, err := io.ReadFull(ours, make([]byte, 1)); err != nil {
		w.end()
		return nil
	}
	return w
}

// witnessMain is the main function of the witness. Its first byte says that it is ready.
func witnessMain(socket *os.File) int {
	all, halts := Notify(), notifyStops()
	go func() {
		for s := os.Signal(syscall.Signal(0)); ; {
			_, _ = socket.Write([]byte{byte(s.(syscall.Signal))})
			select {
			case s = <-all:
			case s = <-halts:
			}
		}
	}()
	_, _ = io.Copy(io.Discard, socket)
	return 0
}

// saw reports whether a signal that we received was sent to the whole group. It waits at most the
// time spread for the signal to reach the witness.
func (w *witness) saw(s syscall.Signal, spread time.Duration) bool {
	for until := time.Now().Add(spread); w != nil; time.Sleep(pendingPause) {
		if inMask(w.unreported(), s) {
			w.forget(s)
			return true
		}
		if time.Now().After(until) {
			break
		}
	}
	return false
}

// forget removes a signal that the witness has reported.
func (w *witness) forget(s syscall.Signal) { w.got &^= 1 << (s - 1) }

// unreported returns the mask of the signals that the witness has received, and saw has not reported.
func (w *witness) unreported() uint64 {
	if w == nil {
		return 0
	}
	var numbers [64]byte
	n, _, _ := unix.Recvfrom(int(w.socket.Fd()), numbers[:], unix.MSG_DONTWAIT)
	for _, number := range numbers[:max(n, 0)] {
		w.got |= 1 << (number - 1)
	}
	return w.got
}

// end kills the witness and reaps it, unless Job.wait reaps it first. The pid must still belong to
// the witness: after Job.wait has reported the end of the witness, call close instead.
func (w *witness) end() {
	if w == nil {
		return
	}
	_ = unix.Kill(w.pid, unix.SIGKILL)
	w.close()
	_, _ = reap(w.pid)
}

// close closes our end of the socket.
func (w *witness) close() { _ = w.socket.Close() }

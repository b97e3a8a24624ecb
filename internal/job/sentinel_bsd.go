//go:build darwin || freebsd

package job

import (
	"io"
	"os"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/reexec"
)

// A sentinel is a process in our group and session. It gets the signals that were sent to the
// whole group, and so to the command too. If we get a signal and the sentinel does not, the signal
// was sent to us alone, and we must pass it on to the command.
//
// macOS does not show the pending signals of a process. So the sentinel runs this same program,
// catches the signals, and writes their numbers to a socket. It ends when we end.
//
// The methods saw, unreported and end accept a nil sentinel. Every signal then counts as sent to us alone.
type sentinel struct {
	pid    int
	socket *os.File
	got    uint64 // signals that the sentinel has got, and that saw() has not reported yet
}

const (
	sentinelRole = "sentinel"

	// groupSpread is how long the sentinel may take to report a signal that was sent to the group.
	groupSpread  = 20 * time.Millisecond
	pendingPause = 500 * time.Microsecond
)

func newSentinel() *sentinel {
	ours, sock, err := socketPair()
	if err != nil {
		return nil
	}
	pid, err := syscall.ForkExec(reexec.Program, []string{helperName, strconv.Itoa(sock), sentinelRole}, &syscall.ProcAttr{})
	_ = unix.Close(sock)
	if err != nil {
		_ = ours.Close()
		return nil
	}
	w := &sentinel{pid: pid, socket: ours}
	_, err = io.ReadFull(ours, make([]byte, 1))
	if err != nil {
		w.end()
		return nil
	}
	return w
}

// sentinelMain is the main function of the sentinel. Its first byte says that it is ready.
func sentinelMain(socket *os.File) int {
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
// time spread for the signal to reach the sentinel.
func (w *sentinel) saw(s syscall.Signal, spread time.Duration) bool {
	for until := time.Now().Add(spread); w != nil; time.Sleep(pendingPause) {
		received := w.unreported()
		if inMask(received, s) {
			w.forget(s)
			return true
		}
		if time.Now().After(until) {
			break
		}
	}
	return false
}

// forget removes a signal that the sentinel has reported.
func (w *sentinel) forget(s syscall.Signal) { w.got &^= 1 << (s - 1) }

// unreported returns the mask of the signals that the sentinel has received, and saw has not reported.
func (w *sentinel) unreported() uint64 {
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

// end kills the sentinel and reaps it, unless Job.wait reaps it first. The pid must still belong to
// the sentinel: after Job.wait has reported the end of the sentinel, call close instead.
func (w *sentinel) end() {
	if w == nil {
		return
	}
	_ = unix.Kill(w.pid, unix.SIGKILL)
	w.close()
	_, _ = reap(w.pid)
}

// close closes our end of the socket.
func (w *sentinel) close() { _ = w.socket.Close() }

package job

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/procfs"
	"golang.org/x/sys/unix"
)

// maxGuardLine is the longest line that a guard reads, in bytes.
const maxGuardLine = 256

// StartGuard starts a guard for a Job that has not been prepared yet. That Job must use id as its
// mark; see [Mark]. The id is a word without commas. The guard's name in the process table ends
// with title. Call StartGuard before Prepare. Prepare makes us a subreaper, so we would adopt a
// guard that starts later, and the guard must not be our child: see [Detach].
func StartGuard(id, title string) (*Guard, error) {
	file, err := Detach(guardName, id, title)
	if err != nil {
		return nil, fmt.Errorf("cannot start the guard process: %w", err)
	}
	g := &Guard{file: file, gone: make(chan struct{})}
	go func() {
		_, _ = io.Copy(io.Discard, g.file)
		close(g.gone)
	}()
	return g, nil
}

// guardMain is the main function of the guard.
func guardMain(sock int, id string) int {
	for s := syscall.Signal(1); s < 32; s++ {
		if s != syscall.SIGCHLD && s != syscall.SIGURG {
			signal.Ignore(s)
		}
	}
	_ = os.Chdir("/")
	unix.CloseOnExec(sock)
	timer, err := unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return 1
	}
	alarm := os.NewFile(uintptr(timer), "timer")
	k := &descendantFinder{rootFD: -1, mark: id, wrapperFD: -1}
	if self, err := procfs.Read(os.Getpid()); err == nil {
		k.since = self.Start // the guard starts before the command
	}
	k.findWrapper(sock)
	over := make(chan bool, 2) // true if the wrapper has sent "done", false if the command has to be killed
	go func() {
		var ticks [8]byte
		_, _ = io.ReadFull(alarm, ticks[:])
		over <- false
	}()
	go func() { over <- k.serve(sock, timer) }()
	if <-over {
		return 0
	}
	pause := killInterval // killed processes need some time to end
	for until := time.Now().Add(killPatience); k.signal(syscall.SIGKILL) > 0; time.Sleep(pause) {
		if time.Now().After(until) {
			pause = time.Second // the remaining processes belong to another user, or are in uninterruptible sleep
		}
	}
	return 0
}

// findWrapper finds the wrapper, the program that runs the command. It is the process that made
// the socket (SO_PEERCRED, unix(7)). The wrapper may have ended, and its pid may have been
// reused. So findWrapper first opens a pidfd, and then checks that the wrapper's end of the
// socket is still open. If so, the pidfd belongs to the right process.
func (k *descendantFinder) findWrapper(sock int) {
	peer, err := unix.GetsockoptUcred(sock, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return
	}
	fd, err := unix.PidfdOpen(int(peer.Pid), 0)
	if err != nil {
		return
	}
	state := []unix.PollFd{{Fd: int32(sock)}}
	if _, err := unix.Poll(state, 0); err != nil && err != unix.EINTR || state[0].Revents&unix.POLLHUP != 0 {
		_ = unix.Close(fd)
		return
	}
	k.wrapperFD, k.wrapperPID = fd, int(peer.Pid)
}

// socketReader is an io.Reader for a socket. It never closes a descriptor that arrives on the socket.
// So the guard keeps its copy of the command's inherited file open until the guard exits: see [Guard].
type socketReader int

func (m socketReader) Read(p []byte) (int, error) {
	n, _, err := receive(int(m), p)
	if n == 0 && err == nil {
		err = io.EOF
	}
	return n, err
}

// serve reads and carries out the lines from the wrapper (see [Guard]). It returns true after
// "done", and false if the socket closes without "done".
func (k *descendantFinder) serve(sock, timer int) bool {
	lines := bufio.NewScanner(socketReader(sock))
	lines.Buffer(nil, maxGuardLine)
	for lines.Scan() {
		word, rest, _ := strings.Cut(lines.Text(), " ")
		if word == "done" {
			return true
		}
		k.carryOut(word, rest, timer)
	}
	return false
}

func (k *descendantFinder) carryOut(word, rest string, timer int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	switch word {
	case "file":
		k.file = rest
	case "mark":
		k.secondMark = rest
	case "root":
		k.root, _ = strconv.Atoi(rest)
		k.rootFD, _ = unix.PidfdOpen(k.root, 0) // -1 if it has ended
	case "until":
		if at, err := strconv.ParseInt(rest, 10, 64); err == nil {
			_ = unix.TimerfdSettime(timer, unix.TFD_TIMER_ABSTIME, &unix.ItimerSpec{Value: unix.NsecToTimespec(max(at, 1))}, nil)
		}
	}
}

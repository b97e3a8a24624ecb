package logpipe

import (
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/host/outsiders"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/host/reexec"
	"github.com/lockerd/lockerd/internal/host/sockowner"
	"github.com/lockerd/lockerd/internal/host/threads"
)

const (
	name = procfs.CopierName
	// endTime is how long Close waits for a copier that has no writer left.
	endTime = time.Second
	// spareThreads serve the copier's system calls and signals.
	spareThreads = 2
)

// New makes a pipe for a file. Nothing reads it until [Pipe.Start].
//
// Without /proc, the error is errors.ErrUnsupported. /dev/stderr does not work then either.
func New(file *os.File) (p *Pipe, err error) {
	err = reexec.Check()
	if err != nil {
		return nil, err
	}
	var ends [2]int
	err = unix.Pipe2(ends[:], unix.O_CLOEXEC)
	if err != nil {
		return nil, err
	}
	// A process of the job that has changed its user may open /dev/stderr too. Nobody else can name the pipe.
	_ = unix.Fchmod(ends[1], 0o622)
	var pipe unix.Stat_t
	_ = unix.Fstat(ends[1], &pipe) // it cannot fail for a pipe
	c := &copier{pipe: ends[0], port: -1, file: file}
	p = &Pipe{Input: os.NewFile(uintptr(ends[1]), "log"), Address: Address(addressPrefix(&pipe) + rand.Text())}
	p.start = func() error { return c.serve(p) }
	return p, nil
}

// serve implements [Pipe.Start].
func (c *copier) serve(p *Pipe) error {
	var life *os.File
	var err error
	outsiders.StartOrphan(func() { life, err = c.start(p.Address) })
	if err != nil {
		_ = unix.Close(c.port)
		return fmt.Errorf("cannot start %s: %w", name, err)
	}
	gone := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, life)
		close(gone)
		c.run()
	}()
	p.ended = func() {
		state := []unix.PollFd{{Fd: int32(c.pipe)}}
		_, _ = unix.Poll(state, 0)
		if state[0].Revents&unix.POLLHUP == 0 {
			return
		}
		select {
		case <-gone:
		case <-time.After(endTime):
		}
	}
	return nil
}

// start starts the copier's process. The result is a pipe that ends with that process.
func (c *copier) start(at Address) (life *os.File, err error) {
	c.port, err = unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err == nil {
		err = unix.Bind(c.port, &unix.SockaddrUnix{Name: string(at)})
	}
	if err == nil {
		err = unix.Listen(c.port, unix.SOMAXCONN)
	}
	if err != nil {
		return nil, err
	}
	life, theirs, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer theirs.Close()
	files := []uintptr{uintptr(c.pipe), uintptr(c.port), c.file.Fd(), theirs.Fd()}
	if c.permit == nil {
		c.permit = enlarge(c.pipe, permitPrefix(), largePipes())
	}
	if c.permit != nil {
		files = append(files, c.permit.Fd())
	}
	err = reexec.Detach(reexec.Helper{Argv: []string{name}, Env: environment(), Dir: "/", Files: files})
	if err != nil {
		_ = life.Close()
		return nil, err
	}
	return life, nil
}

// environment has only settings of Go's runtime. After a build, CI runners kill the processes that have a
// variable of that build. A service that has dropped the variable still needs its copier.
func environment() []string {
	env := slices.DeleteFunc(os.Environ(), func(entry string) bool { return !strings.HasPrefix(entry, "GORACE=") })
	return append(env, "GOMAXPROCS=1")
}

// AtCopier must be called early in main. In a copier, it does the copier's work, and does not return.
func AtCopier() {
	if len(os.Args) != 1 || os.Args[0] != name {
		return
	}
	// A service manager signals all processes of a job, whose last words are still to come.
	signal.Ignore(unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGABRT)
	_ = os.WriteFile("/proc/self/comm", []byte(name), 0) // only ps would miss it
	threads.Reserve(spareThreads)
	c := &copier{pipe: reexec.FirstFile, port: reexec.FirstFile + 1, file: os.NewFile(reexec.FirstFile+2, "log")}
	c.run()
	os.Exit(0)
}

// A copier appends a pipe to a file. Each connection to its port is a request to flush.
type copier struct {
	pipe, port int
	file       *os.File
	permit     *os.File // see enlarge; nil for a pipe of the usual size
	missing    int      // the bytes that the file has refused
	cause      error    // of the last refusal
	removed    bool     // see noteRefusal
}

// run returns at the end of the pipe.
func (c *copier) run() {
	buffer := make([]byte, largeSize) // one write empties the pipe, so a line stays whole beside those of other jobs
	for {
		state := []unix.PollFd{{Fd: int32(c.pipe), Events: unix.POLLIN}, {Fd: int32(c.port), Events: unix.POLLIN}}
		_, _ = unix.Poll(state, -1) // after a signal, both states are empty
		asker := -1
		if state[1].Revents != 0 {
			asker, _, _ = unix.Accept4(c.port, unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK)
		}
		c.copyPending(buffer)
		if asker >= 0 {
			c.answer(asker)
		}
		if state[0].Revents&unix.POLLHUP != 0 {
			return
		}
	}
}

// copyPending copies what the pipe holds now, so a busy daemon cannot delay a flush. If the file refuses a
// write, the copier goes on, because the job would otherwise hang with its lock.
func (c *copier) copyPending(buffer []byte) {
	pending, _ := unix.IoctlGetUint32(c.pipe, unix.TIOCINQ) // FIONREAD cannot fail for a pipe
	for left := int(pending); left > 0; {
		n, err := unix.Read(c.pipe, buffer[:min(left, len(buffer))])
		if err == unix.EINTR {
			continue
		}
		if n <= 0 {
			return
		}
		left -= n
		written, err := c.file.Write(buffer[:n])
		if refusal, ok := err.(*os.PathError); ok {
			c.noteRefusal(n-written, refusal.Err)
		}
	}
}

// noteRefusal counts the missing bytes, unless another host has removed the file.
func (c *copier) noteRefusal(size int, cause error) {
	if cause == unix.ESTALE && !c.removed {
		streams := netfs.Streams(int(c.file.Fd()))
		c.removed = len(streams) > 0 && streams[0].Loss(cause) == nil
	}
	if !c.removed {
		c.missing, c.cause = c.missing+size, cause
	}
}

// answer hands our own user the file, for [Bypass]. It then says what the file lacks.
func (c *copier) answer(asker int) {
	peer, err := sockowner.Peer(asker)
	if err == nil && slices.Contains([]int{0, os.Geteuid()}, int(peer.Uid)) {
		_ = unix.Sendmsg(asker, []byte("\n"), unix.UnixRights(int(c.file.Fd())), nil, unix.MSG_NOSIGNAL)
	}
	if c.missing > 0 {
		_ = unix.Sendto(asker, fmt.Appendf(nil, "%d bytes of the output are missing: %v", c.missing, c.cause), unix.MSG_NOSIGNAL, nil)
	}
	_ = unix.Close(asker)
}

//go:build !race

package quiet

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file reads and writes sockets and pipes. Go's poller still does all waiting, so deadlines and Close work as usual.

// maxTransfer bounds the bytes of one system call, and so its time.
const maxTransfer = 256 << 10

// socket is what net.TCPConn and net.UnixConn have in common.
type socket interface {
	net.Conn
	syscall.Conn
	CloseWrite() error
}

type conn struct {
	socket
	in  *reader
	out *writer
}

// Conn makes the reads and writes of a *net.TCPConn, or of a *net.UnixConn for a stream, quiet. It returns any other
// connection unchanged. The method NetConn of the result returns c. The socket must keep O_NONBLOCK, which
// os.File.Fd clears for all its copies.
func Conn(c net.Conn) net.Conn {
	var s socket
	switch c := c.(type) {
	case *net.TCPConn:
		s = c
	case *net.UnixConn:
		s = c
	default:
		return c
	}
	raw, err := s.SyscallConn()
	if err != nil {
		return c
	}
	return &conn{s, newReader(raw), newWriter(raw)}
}

// NetConn returns the socket.
func (c *conn) NetConn() net.Conn { return c.socket }

func (c *conn) Read(b []byte) (int, error) {
	n, err := c.in.Read(b)
	return n, c.describe("read", err)
}

func (c *conn) Write(b []byte) (int, error) {
	n, err := c.out.Write(b)
	return n, c.describe("write", err)
}

// describe returns the error that package net would return.
func (c *conn) describe(op string, err error) error {
	if err == nil || err == io.EOF {
		return err
	}
	if ofPoller, ok := errors.AsType[*net.OpError](err); ok {
		described := *ofPoller
		described.Op = op
		return &described
	}
	return &net.OpError{Op: op, Net: c.LocalAddr().Network(), Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
}

// Reader makes the reads of a pipe or socket quiet. It returns f if a read of f can block. No other process may
// clear O_NONBLOCK on f afterwards.
func Reader(f *os.File) io.Reader {
	raw, err := f.SyscallConn()
	if err != nil {
		return f
	}
	err = f.SetReadDeadline(time.Time{}) // only a file in Go's poller has deadlines
	if err != nil {
		return f
	}
	var flags int
	_ = raw.Control(func(fd uintptr) { flags, err = unix.FcntlInt(fd, unix.F_GETFL, 0) }) // a closed file leaves flags 0
	if err != nil || flags&unix.O_NONBLOCK == 0 {
		return f
	}
	return newReader(raw)
}

// A transfer is the read or write that is under way. A closure with these fields would be allocated for each call.
type transfer struct {
	raw     syscall.RawConn
	trap    uintptr
	attempt func(fd uintptr) (done bool)

	mu    sync.Mutex
	rest  []byte
	errno syscall.Errno
}

// step makes one system call, and takes the transferred bytes off t.rest, which must not be empty.
func (t *transfer) step(fd uintptr) {
	var n uintptr
	size := uintptr(min(len(t.rest), maxTransfer))
	for t.errno = syscall.EINTR; t.errno == syscall.EINTR; {
		if mayBeQuiet() {
			n, _, t.errno = syscall.RawSyscall(t.trap, fd, uintptr(unsafe.Pointer(&t.rest[0])), size)
		} else {
			n, _, t.errno = syscall.Syscall(t.trap, fd, uintptr(unsafe.Pointer(&t.rest[0])), size)
		}
	}
	if t.errno == 0 {
		t.rest = t.rest[n:]
	}
}

// run transfers b, or a part of it. poll is a method of t.raw.
func (t *transfer) run(op string, poll func(syscall.RawConn, func(uintptr) bool) error, b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.rest, t.errno = b, 0
	err := poll(t.raw, t.attempt)
	n := len(b) - len(t.rest)
	t.rest = nil
	if err == nil && t.errno != 0 {
		err = os.NewSyscallError(op, t.errno)
	}
	return n, err
}

type reader struct{ transfer }

func newReader(raw syscall.RawConn) *reader {
	r := &reader{transfer{raw: raw, trap: unix.SYS_READ}}
	r.attempt = func(fd uintptr) (done bool) {
		r.step(fd)
		return r.errno != syscall.EAGAIN
	}
	return r
}

func (r *reader) Read(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}
	n, err := r.run("read", syscall.RawConn.Read, b)
	if n == 0 && err == nil {
		return 0, io.EOF
	}
	return n, err
}

type writer struct{ transfer }

func newWriter(raw syscall.RawConn) *writer {
	w := &writer{transfer{raw: raw, trap: unix.SYS_WRITE}}
	w.attempt = func(fd uintptr) (done bool) {
		for w.errno = 0; len(w.rest) > 0 && w.errno == 0; {
			w.step(fd)
		}
		return w.errno != syscall.EAGAIN
	}
	return w
}

func (w *writer) Write(b []byte) (int, error) { return w.run("write", syscall.RawConn.Write, b) }

// TryWrite writes as much as a pipe or socket takes at once, even if fd is in blocking mode. It writes nothing after
// any error, as when the kernel lacks RWF_NOWAIT for fd. The caller writes the rest in the ordinary way.
func TryWrite(fd int, b []byte) (written int) {
	if len(b) == 0 {
		return 0
	}
	part := unix.Iovec{Base: &b[0]}
	part.SetLen(min(len(b), maxTransfer))
	const here = ^uintptr(0) // both halves of the offset -1: see pwritev2(2)
	n, _, errno := syscall.RawSyscall6(unix.SYS_PWRITEV2, uintptr(fd), uintptr(unsafe.Pointer(&part)), 1, here, here, unix.RWF_NOWAIT)
	if errno != 0 {
		return 0
	}
	return int(n)
}

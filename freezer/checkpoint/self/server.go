package self

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/freezer/internal/selfwire"
)

// Options says whose requests a server answers, and how.
type Options struct {
	// Root returns the eldest process of the job to which a process belongs, or 0 if it
	// belongs to none. If Root is nil, the leader of the process's session is the eldest.
	Root func(pid int) int
	// Order returns the settings that all checkpoints share, such as Locks, TCP, Compress and
	// CRIU. It may be nil. The server itself sets Target, File, Writer, Signal, User and
	// Asker.
	Order func() checkpoint.Order
	// Checkpoint, if not nil, is called in place of [checkpoint.Checkpoint]. It may change the
	// order, for example its file or its signal.
	Checkpoint func(context.Context, Event, checkpoint.Order) (*checkpoint.Report, error)
	// Patience is how long a caller may take to send its request and close the connection. 0 means
	// 10 s.
	Patience time.Duration
	// Done, if not nil, is called after each request, from one goroutine at a time.
	Done func(Event)
}

// Event is a request that was answered.
type Event struct {
	PID    int    // the process that asked
	UID    int    // its user
	Root   int    // the job's eldest process; 0 if the caller was refused before its request was read
	Path   string // as requested, even if invalid; "" if no request could be parsed
	Mode   Mode
	Report *checkpoint.Report // nil if the checkpoint was refused or failed
	Err    error
}

// maxCallers is the largest number of callers that are served at a time. Others wait.
const maxCallers = 16

// refusalTimeout is the timeout for sending a refusal. It is short, because a refusal is one line,
// which fits into the socket's buffer.
const refusalTimeout = time.Second

const defaultPatience = 10 * time.Second

// Listen makes a socket at the given path. Every user may connect to it; the server checks the
// user. Closing the listener removes the socket.
func Listen(path string) (*net.UnixListener, error) {
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(path, 0o666); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// server answers requests.
type server struct {
	Options
	busy   chan struct{} // a semaphore: one checkpoint at a time
	doneMu sync.Mutex    // held while Done is called
}

// Serve answers requests until ctx ends, and closes the listener. Checkpoints that are not
// finished then are given up. Serve returns when all its requests have ended. It returns an
// error only if the listener fails.
func Serve(ctx context.Context, l *net.UnixListener, o Options) error {
	s := &server{Options: o, busy: make(chan struct{}, 1)}
	s.Patience = cmp.Or(s.Patience, defaultPatience)
	var callers sync.WaitGroup
	defer callers.Wait()
	defer l.Close()
	defer context.AfterFunc(ctx, func() { _ = l.Close() })()
	work, cancel := context.WithCancel(ctx)
	defer cancel()
	slots := make(chan struct{}, maxCallers)
	for {
		conn, err := l.AcceptUnix()
		if ctx.Err() != nil {
			if err == nil {
				_ = conn.Close()
			}
			return nil
		}
		if errors.Is(err, syscall.ECONNABORTED) || errors.Is(err, syscall.EINTR) {
			continue
		}
		if err != nil {
			return fmt.Errorf("accept a request for a checkpoint: %w", err)
		}
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			_ = conn.Close()
			return nil
		}
		callers.Go(func() {
			defer func() { <-slots }()
			e := s.answer(work, conn)
			if s.Done != nil {
				s.doneMu.Lock()
				defer s.doneMu.Unlock()
				s.Done(e)
			}
		})
	}
}

// answer serves one caller. It reads the request from the connection, and makes the checkpoint.
// Then it writes the result into the pipe that the request names.
func (s *server) answer(ctx context.Context, conn *net.UnixConn) (e Event) {
	_ = conn.SetDeadline(time.Now().Add(s.Patience))
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	c := &caller{conn: conn, in: selfwire.LineReader(conn)}
	defer c.close()
	err := c.identify(s.Root)
	e.PID, e.UID = c.pid, c.uid
	var r selfwire.Request
	if err == nil {
		e.Root = c.root
		r, err = c.request()
		e.Path, e.Mode = r.Path, Mode(r.Exit)
	}
	if err == nil {
		err = c.rememberPipe(r.Pipe)
	}
	if err != nil {
		e.Err = err
		_ = conn.SetDeadline(time.Now().Add(refusalTimeout)) // the first deadline may have passed
		_, _ = io.WriteString(conn, refusal(err))
		return e
	}
	err = c.awaitClose()
	if err == nil {
		e.Report, err = s.checkpoint(ctx, c, r, e)
	}
	line := checkpoint.Running
	if err != nil {
		e.Err = err
		line = refusal(err)
	}
	if r.Exit && err == nil {
		return e // the caller was killed, as it asked
	}
	if tellErr := c.tell(line); tellErr != nil && !errors.Is(tellErr, os.ErrNotExist) && !errors.Is(tellErr, syscall.EPIPE) && !errors.Is(tellErr, syscall.ESRCH) {
		e.Err = errors.Join(e.Err, fmt.Errorf("tell process %d: %w", c.pid, tellErr))
	}
	return e
}

// checkpoint makes the checkpoint that the caller has asked for.
func (s *server) checkpoint(ctx context.Context, c *caller, r selfwire.Request, e Event) (*checkpoint.Report, error) {
	select {
	case s.busy <- struct{}{}:
		defer func() { <-s.busy }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	if err := c.checkWaiting(); err != nil {
		return nil, err
	}
	var o checkpoint.Order
	if s.Order != nil {
		o = s.Order()
	}
	o.Target, o.File, o.Writer, o.User = checkpoint.Tree(c.root), filepath.Clean(r.Path), nil, c.user
	o.Asker = &checkpoint.Asker{PID: c.pid, Pipe: r.Pipe}
	o.Signal = 0
	if r.Exit {
		o.Signal = syscall.SIGKILL
	}
	if s.Checkpoint != nil {
		return s.Checkpoint(ctx, e, o)
	}
	return checkpoint.Checkpoint(ctx, o)
}

// refusal returns the line that reports an error.
func refusal(err error) string {
	errno := syscall.EIO
	var e *checkpoint.Error
	if errors.As(err, &e) {
		errno = e.Errno
	} else {
		errors.As(err, &errno)
	}
	return selfwire.Refusal(errno, err)
}

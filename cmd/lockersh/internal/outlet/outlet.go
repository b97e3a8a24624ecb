package outlet

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/host/netfs"
)

// IsUsableTerminal reports whether fd is a terminal to which lockersh can write. After "stty tostop",
// a write would stop a job in the background.
func IsUsableTerminal(fd int) bool {
	modes, err := unix.IoctlGetTermios(fd, getTermios)
	if err != nil || modes.Lflag&unix.TOSTOP == 0 {
		return err == nil
	}
	foreground, err := unix.IoctlGetInt(fd, unix.TIOCGPGRP)
	return err == nil && foreground == syscall.Getpgrp()
}

const (
	// writeTime is how long a message may delay the care for a job.
	writeTime = 100 * time.Millisecond
	// FlushTime is how long lockersh waits at its end for a slow reader of its messages.
	FlushTime = 3 * time.Second
	// maxQueued is how many messages may wait for a reader. Later ones are dropped.
	maxQueued = 64
)

// A stream writes the messages of lockersh. While a job runs, the reader of a pipe may be gone or
// asleep, and a file may be at its size limit. That must neither kill nor block lockersh, because the
// job would die with it, or run on without its lock.
type stream struct{ fd int }

func Stdout() io.Writer { return stream{syscall.Stdout} }
func Stderr() io.Writer { return stream{syscall.Stderr} }

type message struct {
	fd      int
	text    []byte
	written chan struct{}
}

var (
	hasJob, writesAtEnd atomic.Bool
	unwritten           atomic.Int32 // counts the messages that are queued, or being written
)

// NeverBlock must be called before the job starts. Until then, the streams behave like plain files, unless a file server could block them.
func NeverBlock() { hasJob.Store(true) }

// SetWritesAtEnd is for a job that may be restored, and then writes to our files with an offset of its own.
func SetWritesAtEnd(on bool) { writesAtEnd.Store(on) }

// streamFailure keeps a file server's error for the flush. The kernel reports a lost write only once for each
// open file (fsync(2)), so a message may get the error that belongs to the job's output.
var streamFailure struct {
	sync.Mutex // held while a message waits for the server
	err        error
}

// TakeStreamFailure may wait for a file server.
func TakeStreamFailure() (err error) {
	streamFailure.Lock()
	defer streamFailure.Unlock()
	err, streamFailure.err = streamFailure.err, nil
	return err
}

// ForgetEarlierFailures takes the errors of writes from before the job, which its flush would report as its own.
// If ctx ends meanwhile, the job may have begun, so the errors count.
func ForgetEarlierFailures(ctx context.Context, streams []netfs.Stream, t *netfs.Task) {
	streamFailure.Lock()
	defer streamFailure.Unlock()
	for _, s := range streams {
		t.Visit(s.Name)
		err := s.Flush()
		streamFailure.err = cmp.Or(streamFailure.err, err)
	}
	if ctx.Err() == nil {
		streamFailure.err = nil
	}
}

// messageQueue starts the goroutine that writes messages. It lives as long as the process.
var messageQueue = sync.OnceValue(func() chan<- message {
	queue := make(chan message, maxQueued)
	go func() {
		// The shield never ends, so it also holds back the signals that a write raises. lockersh would pass
		// SIGXFSZ on to the command, and SIGTTOU would stop the whole job.
		netfs.Shield()
		for m := range queue {
			m.write()
			unwritten.Add(-1)
			close(m.written)
		}
	}()
	return queue
})

// write has no place to report an error. On a network file system, jobs of other hosts may append to the same
// file, so the message must go to its true end, and at once.
func (m message) write() {
	streams := netfs.Streams(m.fd)
	if len(streams) == 0 || !streams[0].Writes {
		_ = WriteAll(m.fd, m.text)
		return
	}
	streamFailure.Lock()
	defer streamFailure.Unlock()
	s := streams[0]
	s.Refresh()
	err := WriteAll(m.fd, m.text)
	if err != nil {
		err = s.Loss(err)
	} else {
		err = s.Flush()
	}
	if err != nil {
		streamFailure.err = err
	}
}

// program replaces "lockersh" at the beginning of each message, unless it is empty.
var program string

// SetProgram names the program for all messages. Call it before any goroutine prints one.
func SetProgram(name string) { program = name }

func (o stream) Write(text []byte) (int, error) {
	rest, isMessage := bytes.CutPrefix(text, []byte("lockersh:"))
	if !isMessage || program == "" {
		return o.write(text)
	}
	_, err := o.write(append([]byte(program+":"), rest...))
	if err != nil {
		return 0, err
	}
	return len(text), nil
}

func (o stream) write(text []byte) (int, error) {
	if out := redirected.Load(); out != nil {
		return (*out).Write(text)
	}
	switch {
	case hasJob.Load(), writesAtEnd.Load(), len(netfs.Streams(o.fd)) > 0:
	case o.fd == syscall.Stdout:
		return os.Stdout.Write(text)
	default:
		return os.Stderr.Write(text)
	}
	m := message{o.fd, bytes.Clone(text), make(chan struct{})}
	place := unwritten.Add(1)
	if place > maxQueued {
		unwritten.Add(-1)
		return 0, syscall.EAGAIN
	}
	messageQueue() <- m
	if place == 1 { // keeps the message ahead of the output that the job gives in reaction
		select {
		case <-m.written:
		case <-time.After(writeTime):
		}
	}
	return len(text), nil
}

// LeaveOutputs lets the caller's next command write behind the output of a job that has continued elsewhere.
// It uses empty messages, so a file server that hangs delays our end no longer than any message.
func LeaveOutputs() {
	for _, o := range []stream{{syscall.Stdout}, {syscall.Stderr}} {
		if writesAtEnd.Load() && batch.MayLag(o.fd) {
			_, _ = o.Write(nil)
		}
	}
}

// FlushMessages must be called before the process ends.
func FlushMessages() {
	for until := time.Now().Add(FlushTime); unwritten.Load() > 0 && time.Now().Before(until); {
		time.Sleep(time.Millisecond)
	}
}

// WriteAll uses no os.File, which would end the process if the standard output or error is a broken pipe.
func WriteAll(fd int, text []byte) error {
	write := syscall.Write
	if writesAtEnd.Load() {
		batch.CatchUp(fd) // an empty message does only this
		write = batch.WriteAtEnd
	}
	for len(text) > 0 {
		n, err := write(fd, text)
		if err != nil && err != syscall.EINTR {
			return err
		}
		text = text[max(n, 0):]
	}
	return nil
}

// Notice prints a line unless quiet is set.
func Notice(quiet bool, format string, args ...any) {
	if !quiet {
		fmt.Fprintf(Stderr(), "lockersh: "+format+"\n", args...)
	}
}

// HasRoom reports whether at least half of the queue is free.
func HasRoom() bool { return unwritten.Load() < maxQueued/2 }

var redirected atomic.Pointer[io.Writer]

// Redirect sends all later messages to w.
func Redirect(w io.Writer) { redirected.Store(&w) }

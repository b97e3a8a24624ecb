// Package logpipe puts a pipe between a job and the file of lockersh --log.
//
// On Linux, "echo >/dev/stderr" and "tee /dev/stdout" open the job's output anew. That would empty a file, but
// does no harm to a pipe. A process of its own, the copier, appends the pipe to the file. It ends only with
// the pipe's last writer, so neither the job nor a daemon depends on lockersh.
//
// The other systems only duplicate the descriptor at such an open (fd(4)), and need no pipe.
package logpipe

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/transport"
)

const (
	// flushTime is how long the copier may take to write what the pipe holds.
	flushTime = 10 * time.Second
	// maxAnswer is the length of the copier's longest answer, in bytes.
	maxAnswer = 200
)

// An Address names the socket at which a copier takes requests to flush.
type Address string

// Flush returns when the file has all that was written to the pipe before the call. Its error says what
// the file lacks. The empty Address stands for a file without a pipe.
func (a Address) Flush() error {
	if a == "" {
		return nil
	}
	c, err := net.DialTimeout("unix", string(a), flushTime)
	var answer []byte
	if err == nil {
		defer c.Close()
		_ = c.SetDeadline(time.Now().Add(flushTime))
		answer, err = io.ReadAll(io.LimitReader(c, maxAnswer))
		answer = bytes.TrimSpace(answer) // a newline carries the file, which a plain read drops
	}
	switch {
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, syscall.ECONNRESET): // it has reached the pipe's end
		return nil
	case errors.Is(err, os.ErrDeadlineExceeded):
		return fmt.Errorf("the end of the output has not been written within %v", flushTime)
	case len(answer) > 0:
		return errors.New(transport.Printable(string(answer)))
	}
	return err
}

// A Pipe leads to a file.
type Pipe struct {
	Input *os.File // for the job's output
	Address
	start func() error
	ended func() // waits for the copier's end, if the pipe has no writer left; nil until it has started
}

// Start starts the copier, before any job runs. If that process is killed, this one takes its work over. The
// program must call [AtCopier] and reexec.AtLauncher. After an error, Start may be repeated.
func (p *Pipe) Start() error { return p.start() }

// Started reports whether Start has succeeded.
func (p *Pipe) Started() bool { return p.ended != nil }

// Close closes our copy of the input. The copier has ended then, unless the pipe has other writers.
func (p *Pipe) Close() {
	_ = p.Input.Close()
	if p.Started() {
		p.ended()
	}
}

package locker

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync/atomic"
	"time"
)

// This file lets the goroutine that waits for a reply read it. A goroutine for reading would wake a second thread for each reply.

// errWoken ends a read that has no data yet. The next read goes on where this one has stopped.
var errWoken = errors.New("the read was interrupted")

// httpStart begins every answer of a web server.
const httpStart = "HTTP/"

// A byteSource has the bytes from a server. A read that has reached its deadline must not spoil it.
type byteSource interface {
	io.Reader
	SetReadDeadline(time.Time) error
}

// A reader reads until ctx ends, the time until comes, or checked is closed. It may also give up earlier.
type reader struct {
	source  byteSource
	ctx     context.Context
	until   time.Time       // may be zero
	checked <-chan struct{} // may be nil

	wakes    atomic.Int64 // the calls of wake that have not ended a read
	wakeFunc func()       // wake; a method value would be allocated at each read

	start [len(httpStart)]byte // the first bytes of the connection
	size  int                  // how many of them have come
}

func (r *reader) Read(b []byte) (int, error) {
	_ = r.source.SetReadDeadline(r.until) // it fails only if the read fails too
	if r.ctx.Done() != nil {
		defer context.AfterFunc(r.ctx, r.wakeFunc)()
	}
	if checked := r.checked; checked != nil {
		over := make(chan struct{})
		defer close(over)
		go func() {
			select {
			case <-checked:
				r.wake()
			case <-over:
			}
		}()
	}
	n, err := r.source.Read(b)
	r.size += copy(r.start[r.size:], b[:n])
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		return n, err
	}
	if hasPassed(r.until) {
		return n, errWoken
	}
	if r.wakes.Load() == 0 { // the error is final, as that of a stream whose carrier has timed out
		return n, err
	}
	r.wakes.Add(-1)
	return n, errWoken
}

// wake may come late, and then ends a later read.
func (r *reader) wake() {
	r.wakes.Add(1)
	_ = r.source.SetReadDeadline(time.Unix(1, 0))
}

// A pump is the byteSource for a connection of Options.Dial that is no socket. Such a connection may lack deadlines,
// as a tunnel of SSH does, or block its server until somebody reads.
type pump struct {
	net.Conn               // the pipe that the goroutine fills
	err      error         // why the connection has ended
	ended    chan struct{} // closed after that
}

// startPump starts a goroutine, which ends with nc.
func startPump(nc net.Conn) *pump {
	out, in := net.Pipe()
	p := &pump{Conn: out, ended: make(chan struct{})}
	go func() {
		defer in.Close()
		defer close(p.ended)
		_, p.err = io.CopyBuffer(in, struct{ io.Reader }{nc}, make([]byte, 1024))
	}()
	return p
}

func (p *pump) Read(b []byte) (int, error) {
	n, err := p.Conn.Read(b)
	if err == io.EOF {
		err = cmp.Or(p.err, err)
	}
	return n, err
}

// stop must follow the close of the connection.
func (p *pump) stop() {
	p.Close()
	<-p.ended
}

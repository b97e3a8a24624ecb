// Package outbox sends frames to other nodes, without making the senders wait.
package outbox

import (
	"net"
	"runtime"
	"sync"
	"time"

	"github.com/lockerd/lockerd/transport"
)

const (
	// maxWaiting limits the bytes that wait to be written to one peer. If Send finds more bytes
	// than that in the buffer, it closes the connection, and the peers have to connect again.
	// The frame that Send is adding does not count, so a single frame may be larger than the
	// limit. Such frames occur because an agent gets a whole lock table in one frame.
	maxWaiting = 64 << 20

	// KeepBuffer is the largest buffer that is used again.
	KeepBuffer = 256 << 10

	writeTimeout = 10 * time.Second
)

// buffers is shared by all outboxes. Otherwise a server would keep the memory of each agent's largest burst.
var buffers = sync.Pool{New: func() any { return new([]byte) }}

// Outbox sends frames to a peer. Send adds a frame to a buffer, and returns at once. Run writes
// the buffer to the connection.
type Outbox struct {
	conn net.Conn

	mu     sync.Mutex
	buf    *[]byte // from buffers; nil while no frame waits
	closed bool
	wake   chan struct{}
}

// New makes the Outbox of a connection.
func New(conn net.Conn) *Outbox {
	return &Outbox{conn: conn, wake: make(chan struct{}, 1)}
}

// Send adds a frame to the buffer. If the outbox is closed, Send drops the frame. The sender
// notices that because no answer comes.
func (o *Outbox) Send(kind byte, payload []byte) {
	o.mu.Lock()
	over := o.overflows()
	if !o.closed && !over {
		o.add(kind, payload)
	}
	o.mu.Unlock()
	if over {
		_ = o.conn.Close() // the goroutine that reads conn gets an error, and cleans up
	} else {
		o.wakeWriter()
	}
}

// Add is Send for a frame that another one will follow at once. It waits for the next Send or Flush.
func (o *Outbox) Add(kind byte, payload []byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.closed {
		o.add(kind, payload)
	}
}

// add appends a frame to the buffer. The caller holds o.mu.
func (o *Outbox) add(kind byte, payload []byte) {
	if o.buf == nil {
		o.buf = buffers.Get().(*[]byte)
	}
	*o.buf = transport.AppendFrame(*o.buf, kind, payload)
}

// overflows reports whether too many bytes wait. The caller holds o.mu.
func (o *Outbox) overflows() bool { return o.buf != nil && len(*o.buf) > maxWaiting }

// Flush writes the frames that Add has added, unless too many bytes wait.
func (o *Outbox) Flush() {
	o.mu.Lock()
	over := o.overflows()
	o.mu.Unlock()
	if over {
		_ = o.conn.Close()
	} else {
		o.wakeWriter()
	}
}

func (o *Outbox) wakeWriter() {
	select {
	case o.wake <- struct{}{}:
	default:
	}
}

// Run writes until the outbox is closed or the connection fails.
func (o *Outbox) Run() {
	for range o.wake {
		runtime.Gosched() // let other goroutines add their frames to this write
		o.mu.Lock()
		out, closed := o.buf, o.closed
		o.buf = nil
		o.mu.Unlock()
		if out != nil {
			o.write(out)
		}
		if closed {
			return
		}
	}
}

// write writes a buffer, and gives it back.
func (o *Outbox) write(out *[]byte) {
	err := o.conn.SetWriteDeadline(time.Now().Add(writeTimeout))
	if err == nil {
		_, err = o.conn.Write(*out)
	}
	if err != nil {
		_ = o.conn.Close()
		o.Close()
	}
	if cap(*out) <= KeepBuffer {
		*out = (*out)[:0]
		buffers.Put(out)
	}
}

// Close ends Run, after the frames that are still in the buffer have been written.
func (o *Outbox) Close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.closed {
		o.closed = true
		o.wakeWriter()
	}
}

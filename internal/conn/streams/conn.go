// Package streams multiplexes many logical connections (streams) over one network connection.
// Clients with many locks use it, so that they need only one socket for each server.
//
// Each side sends frames ([transport.AppendFrame]). A frame contains a stream number, and either
// carries data for that stream or ends it. Only the dialing side opens streams. It numbers them 1,
// 2 and so on, and opens one by sending a data frame with a new number.
package streams

import (
	"bufio"
	"encoding/binary"
	"errors"
	"net"
	"os"
	"runtime"
	"sync"
	"time"

	"github.com/lockerd/lockerd/transport"
)

const (
	frameData = 'd' // payload: the stream's number, and bytes of the stream
	frameEnd  = 'e' // payload: the stream's number. The sender sends no more on this stream

	maxPart   = 32 << 10  // bytes of a stream in one frame
	maxUnsent = 256 << 10 // Write blocks while the connection has more unwritten bytes than this
	maxUnread = 1 << 20   // a stream fails if it has more unread bytes than this
	freeRead  = 4 << 10   // each stream may have this many unread bytes without reserving Config.Memory
	keepSpare = 64 << 10  // the largest buffer that is kept for the next write

	// The connection fails if it has more than maxQueued unwritten bytes. maxUnsent is not enough
	// to limit the queue, because the frames that open and end a stream are queued without waiting.
	maxQueued = 4 << 20
)

var errOverrun = errors.New("the other side sends faster than this side reads")

// Conn is a connection that carries streams.
type Conn struct {
	Config
	conn net.Conn

	mu      sync.Mutex
	streams map[uint64]*Stream
	last    uint64 // number of the newest stream
	unused  *time.Timer
	closing bool          // no new streams: the connection closes after the queued frames are written
	err     error         // why the connection has ended
	out     []byte        // frames to write
	wake    chan struct{} // signalled when the writer has something to do
	room    chan struct{} // closed when the writer has taken all queued frames; nil if nobody waits for that
}

// Config says how a Conn behaves.
type Config struct {
	// Accept gets each stream that the other side opens. It must not block. On the dialing
	// side, Accept is nil.
	Accept func(*Stream)
	// Unused is how long the connection stays open without a stream.
	Unused time.Duration
	// WriteTimeout is how long the other side may take to accept data.
	WriteTimeout time.Duration
	// Memory limits the total unread input of all connections that share this Memory. If it is
	// nil, only the limit for each stream applies.
	Memory *transport.Memory
}

// New makes a Conn, which owns conn from now on. The caller must call Run.
func New(conn net.Conn, cfg Config) *Conn {
	c := &Conn{Config: cfg, conn: conn, streams: make(map[uint64]*Stream), wake: make(chan struct{}, 1)}
	c.unused = time.AfterFunc(cfg.Unused, c.closeUnused)
	return c
}

// Open opens a new stream.
func (c *Conn) Open() (*Stream, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closing || c.err != nil {
		return nil, net.ErrClosed
	}
	s := c.add(c.last + 1)
	c.queue(s, frameData, nil)
	return s, nil
}

// add adds a stream. The caller holds mu.
func (c *Conn) add(number uint64) *Stream {
	s := &Stream{c: c, number: number, ready: make(chan struct{}, 1)}
	c.last, c.streams[number] = number, s
	return s
}

// queue queues a frame. The caller holds mu.
func (c *Conn) queue(s *Stream, kind byte, b []byte) {
	var number [binary.MaxVarintLen64]byte
	c.out = transport.AppendFrameOf(c.out, kind, binary.AppendUvarint(number[:0], s.number), b)
	if len(c.out) > maxQueued {
		_ = c.conn.Close() // makes c.read fail, after which Run calls c.end
	}
	c.signal()
}

// Run serves the streams until the connection ends. Then it returns the reason, which all
// streams get as an error, too.
func (c *Conn) Run() error {
	var writer sync.WaitGroup
	writer.Go(c.write)
	err := c.read()
	c.end(err)
	writer.Wait()
	return err
}

// Drain closes the connection as soon as it has no stream.
func (c *Conn) Drain() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.Unused = 0
	if len(c.streams) == 0 {
		c.unused.Reset(0)
	}
}

func (c *Conn) closeUnused() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.streams) == 0 {
		c.closing = true
		c.signal()
	}
}

// end ends all streams.
func (c *Conn) end(err error) {
	c.mu.Lock()
	c.err = err
	list := c.streams
	c.streams = nil
	c.unused.Stop()
	if c.room != nil {
		close(c.room)
		c.room = nil
	}
	c.mu.Unlock()
	_ = c.conn.Close()
	c.signal()
	for _, s := range list {
		s.fail(err)
	}
}

func (c *Conn) signal() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

func (c *Conn) read() error {
	r := bufio.NewReaderSize(c.conn, 16<<10)
	// A request of the line protocol has switched this connection to streams. That request may end with
	// a blank line, so skip it. This cannot remove part of a frame: a frame begins with its length, and
	// a length whose first byte is CR or LF would be above the largest frame size.
	for b, err := r.Peek(1); err == nil && (b[0] == '\n' || b[0] == '\r'); b, err = r.Peek(1) {
		_, _ = r.Discard(1)
	}
	var buf []byte
	for {
		kind, b, err := transport.ReadFrame(r, buf, maxPart+binary.MaxVarintLen64)
		if err != nil {
			return err
		}
		buf = b[:0]
		number, n := binary.Uvarint(b)
		if n <= 0 {
			return errors.New("a frame has no valid stream number")
		}
		s := c.find(number, kind)
		switch {
		case s == nil: // this side has closed the stream
		case kind == frameData:
			s.receive(b[n:])
		case kind == frameEnd:
			s.receiveEnd()
		}
	}
}

// find returns the stream with this number, or nil. If the frame opens a new stream, find passes
// that stream to Accept.
func (c *Conn) find(number uint64, kind byte) *Stream {
	c.mu.Lock()
	s := c.streams[number]
	isNew := s == nil && c.Accept != nil && number > c.last && kind == frameData && !c.closing
	if isNew {
		s = c.add(number)
	}
	c.mu.Unlock()
	if isNew {
		c.Accept(s)
	}
	return s
}

// write writes the frames of all streams until the connection ends.
func (c *Conn) write() {
	var spare []byte
	for range c.wake {
		runtime.Gosched() // let other runnable goroutines add their frames to this write
		c.mu.Lock()
		out, over, last := c.out, c.err != nil, c.closing
		c.out = spare
		if c.room != nil {
			close(c.room)
			c.room = nil
		}
		c.mu.Unlock()
		if over {
			return
		}
		if len(out) > 0 {
			_ = c.conn.SetWriteDeadline(time.Now().Add(c.WriteTimeout)) // if it fails, so does Write
			if _, err := c.conn.Write(out); err != nil {
				last = true
			}
		}
		if last {
			_ = c.conn.Close() // makes c.read fail, after which Run calls c.end
			return
		}
		if spare = out[:0]; cap(spare) > keepSpare {
			spare = nil
		}
	}
}

// send queues bytes of a stream. While too much is queued, it waits for room, at most until the
// deadline. A zero deadline means no limit.
func (c *Conn) send(s *Stream, b []byte, deadline time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(c.out) > maxUnsent && c.err == nil {
		if c.room == nil {
			c.room = make(chan struct{})
		}
		room := c.room
		c.mu.Unlock()
		err := awaitRoom(room, deadline)
		c.mu.Lock()
		if err != nil {
			return err
		}
	}
	switch {
	case c.err != nil:
		return c.err
	case s.sentEnd:
		return net.ErrClosed
	}
	c.queue(s, frameData, b)
	return nil
}

func awaitRoom(room <-chan struct{}, deadline time.Time) error {
	var over <-chan time.Time
	if !deadline.IsZero() {
		t := time.NewTimer(time.Until(deadline))
		defer t.Stop()
		over = t.C
	}
	select {
	case <-room:
		return nil
	case <-over:
		return os.ErrDeadlineExceeded
	}
}

// sendEnd tells the other side that nothing more comes on a stream. If closed is true, this side
// has also stopped reading, and sendEnd removes the stream from c.
func (c *Conn) sendEnd(s *Stream, closed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return
	}
	if !s.sentEnd {
		s.sentEnd = true
		c.queue(s, frameEnd, nil)
	}
	if !closed {
		return
	}
	if delete(c.streams, s.number); len(c.streams) == 0 {
		c.unused.Reset(c.Unused)
	}
}

package transport

import (
	"bytes"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/lockerd/lockerd/internal/rules/request"
)

// Limits of the line protocol. All but MaxNames are in bytes.
const (
	MaxLine      = 64 << 10         // a request line with its newline
	MaxPending   = 256 << 10        // requests that arrive while a LOCK waits
	MaxReplyLine = 1 << 20          // a reply line with its newline
	MaxName      = request.MaxName  // a lock name or a user
	MaxNames     = request.MaxLocks // number of lock names in one request
	MaxHost      = 255              // a host name
)

// Error words: the first word of an "error" line. Programs use them to distinguish errors.
const (
	WordNoLeader    = "no_leader"
	WordTooLong     = "too_long"
	WordTooMany     = "too_many"
	WordBadRequest  = "bad_request"
	WordRefused     = "refused"
	WordTimeout     = "timeout"
	WordCancelled   = "cancelled"
	WordLost        = "lost"
	WordSuperseded  = "superseded"
	WordStopping    = "stopping"
	WordElsewhere   = "elsewhere"
	WordNoUser      = "no_user"
	WordSkipped     = "skipped"
	WordDeadlock    = "deadlock"
	WordUnsupported = "unsupported"
	WordReplaced    = "replaced"
	WordStale       = "stale"
	WordOutOfOrder  = "out_of_order"
)

// SuspendedText is the start of the text after WordLost if the hold is suspended: its job was saved
// to disk, and the cluster keeps the lock for it. Clients that do not know this text treat the
// error like any other lost hold.
const SuspendedText = "suspended: "

// Fault is the content of an "error" line: a word for programs and a text for people.
type Fault struct {
	Word string
	Text string
}

func (f *Fault) Error() string {
	if f.Text == "" {
		return f.Word
	}
	return f.Word + ": " + Printable(f.Text)
}

// Faultf makes a Fault from a word and a formatted text.
func Faultf(word, format string, args ...any) *Fault {
	return &Fault{Word: word, Text: fmt.Sprintf(format, args...)}
}

// Buffer sizes. Most requests fit into smallBuffer, so an idle connection needs little memory. A
// buffer that has grown beyond largeBuffer is freed when it is empty.
const (
	smallBuffer = 512
	largeBuffer = 4096
)

// lines cuts a byte stream into lines.
//
// Invariant: buf[start:end] is the input that the method next has not returned yet, and
// buf[start:scanned] has no newline.
type lines struct {
	src     io.Reader
	buf     []byte
	start   int
	scanned int
	end     int
	memory  *Memory
	charged int // bytes that memory.Reserve has granted for buf
}

// next returns the next complete line of the input that has been read, without its newline. The
// line is valid until the next call of any method.
func (l *lines) next() ([]byte, bool) {
	i := bytes.IndexByte(l.buf[l.scanned:l.end], '\n')
	if i < 0 {
		l.scanned = l.end
		return nil, false
	}
	line := l.buf[l.start : l.scanned+i]
	l.start = l.scanned + i + 1
	l.scanned = l.start
	return line, true
}

// skipBlank skips the blank lines at the start of the input.
func (l *lines) skipBlank() {
	for l.start < l.end && (l.buf[l.start] == '\n' || l.buf[l.start] == '\r') {
		l.start++
	}
	l.scanned = max(l.scanned, l.start)
}

// fill reads from the source once. If limit or more bytes are buffered already, it reads nothing,
// and fails with too_long.
func (l *lines) fill(limit int) error {
	if l.end-l.start >= limit {
		return Faultf(WordTooLong, "%d bytes of input wait to be processed, and no more are accepted: a line is too long, or too many requests follow a waiting LOCK", limit)
	}
	if err := l.makeRoom(); err != nil {
		return err
	}
	n, err := l.src.Read(l.buf[l.end:])
	l.end += n
	if n > 0 {
		return nil // if Read also returned an error, the next Read returns it again
	}
	if err == nil {
		return io.ErrNoProgress
	}
	return err
}

func (l *lines) makeRoom() error {
	if l.start == l.end {
		l.start, l.scanned, l.end = 0, 0, 0
		if len(l.buf) > largeBuffer {
			l.release()
		}
	}
	if l.end < len(l.buf) {
		return nil
	}
	if l.start > len(l.buf)/2 {
		copy(l.buf, l.buf[l.start:l.end])
	} else {
		size := max(2*len(l.buf), smallBuffer)
		if size > largeBuffer {
			if !l.memory.Reserve(size - l.charged) {
				return Faultf(WordTooMany, "the server has no memory left for long requests; try again later, or send a shorter request")
			}
			l.charged = size
		}
		grown := make([]byte, size)
		copy(grown, l.buf[l.start:l.end])
		l.buf = grown
	}
	l.scanned -= l.start
	l.end -= l.start
	l.start = 0
	return nil
}

// release frees the buffer, and drops the input in it.
func (l *lines) release() {
	l.memory.Reserve(-l.charged)
	l.buf, l.charged, l.start, l.scanned, l.end = nil, 0, 0, 0, 0
}

// Memory limits how much memory the input of many connections may use in total. Only buffers
// above 4 KiB count. So the server always reads short requests, even if long ones use all the
// memory.
type Memory struct{ left atomic.Int64 }

// NewMemory returns a Memory with the given limit in bytes.
func NewMemory(bytes int64) *Memory {
	m := new(Memory)
	m.left.Store(bytes)
	return m
}

// Reserve reserves n bytes, and returns false if they are not available. If n is negative, it
// gives -n bytes back. A nil Memory has no limit.
func (m *Memory) Reserve(n int) bool {
	if m == nil || m.left.Add(-int64(n)) >= 0 || n <= 0 {
		return true
	}
	m.left.Add(int64(n))
	return false
}

// buffered returns the number of bytes that were read, and that the method next has not
// returned yet.
func (l *lines) buffered() int { return l.end - l.start }

// isSpace reports whether c is white space, as Perl's \s on byte strings. Only ASCII counts, so
// it never splits a character of another encoding.
func isSpace(c byte) bool { return c == ' ' || (c >= '\t' && c <= '\r') }

// word splits a line after its first word. If the line begins with white space, this word is
// empty, as with Perl's split.
func word(line []byte) (w, rest []byte) {
	i := 0
	for i < len(line) && !isSpace(line[i]) {
		i++
	}
	w = line[:i]
	for i < len(line) && isSpace(line[i]) {
		i++
	}
	return w, line[i:]
}

// printable reports whether a name is free of ASCII white space and control characters. White space
// would end the name in a line of the protocol. Other bytes are allowed, so a name needs [Printable]
// before it goes to a terminal.
func printable(s string) bool {
	for i := range len(s) {
		if s[i] <= ' ' || s[i] == 0x7f {
			return false
		}
	}
	return true
}

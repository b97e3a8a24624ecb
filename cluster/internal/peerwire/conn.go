package peerwire

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cluster/internal/sockstate"
	"github.com/lockerd/lockerd/transport"
)

// This file has the limits of a connection between nodes, and the code that its two ends share.

// NeighbourWait is how long a node waits for the answer when it asks another node about
// anchors.
const NeighbourWait = time.Second

// MustJSON encodes a message of the peer protocol. It panics on an error, which these types never
// cause.
func MustJSON(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(fmt.Sprintf("encode %T: %v", v, err))
	}
	return b
}

// Decoded decodes a JSON answer, unless err is set. Use it as Decoded[T](link.Ask(...)).
func Decoded[A any](b []byte, err error) (answer A, _ error) {
	if err == nil && json.Unmarshal(b, &answer) != nil {
		err = ErrGarbage
	}
	return answer, err
}

const (
	// A silent host is dialled again after DialTimeout, because the kernel repeats a lost SYN ever more
	// slowly. A host that has accepted the connection gets GreetTimeout for TLS and for its welcome. After an
	// outage all agents connect at once, and if they gave up on a busy server, it would never catch up.
	//
	// A server greets 1,024 agents at a time, and turns the others away before any cryptography.
	DialTimeout  = 2 * time.Second
	GreetTimeout = 10 * time.Second
)

// ErrLinkDown is returned for a question to a server if there is no connection, or if the
// connection ended before the answer came.
var ErrLinkDown = errors.New("no connection to the other node")

const (
	// MaxSilence is how long a peer may send nothing before its connection is closed. Nodes send a
	// ping every second, unless they rest (see pings.go). Closing the connection drops requests that
	// are stuck in the network. The limit is short, so that such a request cannot arrive after its
	// client has retried at another node. A node that is only busy gets more time: see package peers.
	MaxSilence = 3 * time.Second

	// MaxRequest is the largest size of a frame from a peer, in bytes.
	MaxRequest = 16 << 20
)

// HasFrame reports whether r has buffered a whole frame, so that reading it needs no deadline.
func HasFrame(r *bufio.Reader) bool {
	b, _ := r.Peek(r.Buffered())
	return len(b) >= transport.FrameHeader && uint32(len(b)-transport.FrameHeader) >= binary.BigEndian.Uint32(b)
}

// UsualSize is a buffer size that is enough for most proposals, answers and reports.
const UsualSize = 256

// CallerMemory is how long both ends remember a refusal. It is far longer than the pause between two dials.
const CallerMemory = 30 * time.Second

// PatientReader reads from another node. The caller sets the connection's deadlines.
type PatientReader struct {
	Conn net.Conn
	// ProbeBusy, if not nil, is called after each timeout. If it returns true, the read goes on for PingInterval.
	ProbeBusy func() bool
}

// Read goes on after a timeout if this node has unread data, or if the other node is busy.
func (r PatientReader) Read(b []byte) (int, error) {
	for {
		n, err := r.Conn.Read(b)
		if n > 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
			return n, err
		}
		goesOn := hasUnread(r.Conn) || r.ProbeBusy != nil && r.ProbeBusy()
		if !goesOn {
			return 0, err
		}
		err = r.Conn.SetReadDeadline(time.Now().Add(PingInterval))
		if err != nil {
			return 0, err
		}
	}
}

// hasUnread reports whether this node is the busy one: after a deadline, Go does not look at the socket.
// If the other node has given the connection up, its last requests are out of date, and do not count.
func hasUnread(conn net.Conn) bool {
	readable, _ := sockstate.Poll(conn, unix.POLLIN)
	ended, _ := sockstate.Poll(conn, unix.POLLRDHUP)
	return readable && !ended
}

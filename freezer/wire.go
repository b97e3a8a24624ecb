package freezer

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// message is one packet of the protocol between a guard and other programs. A requester and its
// guard talk over a pair of UNIX sockets that keep packets separate (SOCK_SEQPACKET, unix(7)). A
// program that adopts a freeze connects to the guard's socket, which is in the same directory as
// the journal. A message is in JSON. It has at most maxOrder bytes if it contains an order, and
// otherwise at most maxMessage.
//
//	to the guard    {"op":"prepare","order":{...}}  from the requester, before the freeze
//	                {"op":"freeze","order":{...}}   only once; after prepare, it repeats that order
//	                {"op":"thaw"}
//	                {"op":"extend","timeout":NANOS}  new deadline, NANOS from now; none if negative
//	                {"op":"state"}
//	                {"op":"renew"}                  from the requester: see Order.Lease
//	from the guard  {"op":"hello"} with a pidfd of the guard, to the requester alone
//	                {"op":"prepared","state":{...}}
//	                {"op":"frozen","report":{...}}
//	                {"op":"state","state":{...}}     also the answer to extend
//	                {"op":"failed","code":"...","error":"...","report":{...}}
//	                {"op":"thawed","code":"...","error":"...","report":{...}}  at the end, on every connection
//
// The guard answers every message except "renew". While it is still freezing, it answers "state"
// and "extend" at once with "failed". After "frozen", it answers messages as they arrive.
// The message "thawed" may come at any time, and no message follows it.
type message struct {
	Op      string        `json:"op"`
	Order   *Order        `json:"order,omitempty"`
	Hooks   *hookOrder    `json:"hooks,omitempty"` // only to a companion: see companionName
	Timeout time.Duration `json:"timeout,omitempty"`
	Report  *Report       `json:"report,omitempty"`
	State   *State        `json:"state,omitempty"`
	Code    string        `json:"code,omitempty"` // a key of codes; empty for other errors
	Error   string        `json:"error,omitempty"`
}

const (
	opHello    = "hello"
	opPrepare  = "prepare"
	opPrepared = "prepared"
	opFreeze   = "freeze"
	opFrozen   = "frozen"
	opFailed   = "failed"
	opThaw     = "thaw"
	opThawed   = "thawed"
	opExtend   = "extend"
	opState    = "state"
	opRenew    = "renew"

	maxOrder = 128 << 10
	// maxMessage has room for a state, which names each path of the order twice. With the
	// default net.core.wmem_max, the kernel accepts packets of up to 416 KiB.
	maxMessage = 3 * maxOrder
)

// State describes the freeze of a guard. A freeze becomes overdue if its guard is stopped, or
// waits for a disk.
type State struct {
	ID        string        `json:"id"`
	Guard     int           `json:"guard"`     // the guard's pid
	Requester int           `json:"requester"` // the requester's pid; the process may have ended
	Detached  bool          `json:"detached"`  // the freeze goes on without its requester
	Targets   []Target      `json:"targets"`
	Since     time.Time     `json:"since"`
	Left      time.Duration `json:"left"`              // time until the deadline; negative if there is none
	Overdue   time.Duration `json:"overdue,omitempty"` // time past the deadline, if the thaw is late
	Lease     time.Duration `json:"lease,omitempty"`   // as in the [Order]
	Report    Report        `json:"report"`
}

var errMessage = errors.New("invalid message, perhaps from another version of this program")

func parseMessage(packet []byte) (m message, err error) {
	if len(packet) > maxMessage {
		return m, fmt.Errorf("%w: it has more than %d bytes", errMessage, maxMessage)
	}
	if err := json.Unmarshal(packet, &m); err != nil {
		return m, fmt.Errorf("%w: %w", errMessage, err)
	}
	if m.Op == opFreeze || m.Op == opPrepare {
		if m.Order == nil {
			return m, fmt.Errorf("%w: it has no order", errMessage)
		}
		if err := m.Order.Validate(); err != nil {
			return m, err
		}
	}
	return m, nil
}

// errorMessage makes a message from an error. The map codes has no order, so err must wrap at most
// one of its errors, unless one of them is ErrNotThawed.
func errorMessage(op string, err error) message {
	m := message{Op: op, Error: err.Error()}
	for code, known := range codes {
		// If the thaw failed, use the code of ErrNotThawed, even if the cause of the failure
		// has a code of its own.
		if errors.Is(err, known) && (known == ErrNotThawed || !errors.Is(err, ErrNotThawed)) {
			m.Code = code
		}
	}
	return m
}

// failure returns the error in a message, or nil.
func (m *message) failure() error {
	known := codes[m.Code]
	switch {
	case m.Error == "" && known == nil:
		return nil
	case known == nil:
		return errors.New(m.Error)
	case m.Error == "":
		return known
	}
	return &kindError{text: m.Error, kind: known}
}

// kindError is an error of a known kind, such as ErrHeld, with a text of its own. The requester
// gets the guard's errors in this form.
type kindError struct {
	text string
	kind error
}

func (e *kindError) Error() string { return e.text }
func (e *kindError) Unwrap() error { return e.kind }

// packets is a socket for messages. It may be written to from several goroutines, and
// read from one.
type packets struct {
	file *os.File
	buf  []byte // the buffer of receive
}

// newPackets takes over a socket.
func newPackets(fd int) (*packets, error) {
	if err := unix.SetNonblock(fd, true); err != nil {
		return nil, fmt.Errorf("make a socket non-blocking: %w", err)
	}
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF, 2*maxMessage)
	return &packets{file: os.NewFile(uintptr(fd), "socket"), buf: make([]byte, maxMessage+1)}, nil
}

// sendTime limits how long send waits while the other end does not read.
const sendTime = time.Second

// send sends a message, with a descriptor if fd is not negative.
func (p *packets) send(m message, fd int) error {
	text, err := json.Marshal(m)
	if err != nil {
		return err
	}
	limit := maxMessage
	if m.Order != nil {
		limit = maxOrder
	}
	if len(text) > limit {
		return fmt.Errorf("%w: the message has more than %d bytes", ErrOrder, limit)
	}
	var rights []byte
	if fd >= 0 {
		rights = unix.UnixRights(fd)
	}
	conn, err := p.file.SyscallConn()
	if err != nil {
		return err
	}
	_ = p.file.SetWriteDeadline(time.Now().Add(sendTime))
	waited := conn.Write(func(s uintptr) bool {
		for {
			err = unix.Sendmsg(int(s), text, rights, nil, unix.MSG_NOSIGNAL)
			if err != unix.EINTR {
				return err != unix.EAGAIN
			}
		}
	})
	return errors.Join(waited, err)
}

// trySend sends a message only if the socket has room for it now.
func (p *packets) trySend(m message) error {
	text, err := json.Marshal(m)
	if err != nil {
		return err
	}
	conn, err := p.file.SyscallConn()
	if err != nil {
		return err
	}
	// Use Control, not Write. Write waits for room, and it fails if the deadline of the last
	// send has passed.
	closed := conn.Control(func(s uintptr) { err = unix.Sendmsg(int(s), text, nil, nil, unix.MSG_NOSIGNAL) })
	return errors.Join(closed, err)
}

// receive waits for a message. fd is the descriptor that came with it, or -1. The error is
// errClosed when the other end was closed.
func (p *packets) receive() (m message, fd int, err error) {
	conn, err := p.file.SyscallConn()
	if err != nil {
		return m, -1, err
	}
	oob := make([]byte, unix.CmsgSpace(4))
	var n, oobn int
	reset := false
	waited := conn.Read(func(s uintptr) bool {
		for {
			n, oobn, _, _, err = unix.Recvmsg(int(s), p.buf, oob, unix.MSG_CMSG_CLOEXEC)
			switch {
			case err == unix.EINTR:
			case err == unix.ECONNRESET && !reset:
				// The peer has closed its socket without reading all of our messages. The kernel
				// reports this once, ahead of any messages that the peer had sent. So read again
				// to get those.
				reset = true
			default:
				return err != unix.EAGAIN
			}
		}
	})
	fd = receivedFD(oob[:oobn])
	if err = errors.Join(waited, err); err == nil && n == 0 || errors.Is(err, unix.ECONNRESET) {
		err = errClosed
	}
	if err == nil {
		m, err = parseMessage(p.buf[:n])
	}
	return m, fd, err
}

var errClosed = errors.New("the other process has closed the connection")

// receivedFD returns the descriptor in a control message, or -1.
func receivedFD(oob []byte) int {
	messages, err := unix.ParseSocketControlMessage(oob)
	if err != nil || len(messages) != 1 {
		return -1
	}
	fds, err := unix.ParseUnixRights(&messages[0])
	if err != nil || len(fds) != 1 {
		return -1
	}
	return fds[0]
}

// shutDown closes one or both directions (shutdown(2)).
func (p *packets) shutDown(how int) {
	if conn, err := p.file.SyscallConn(); err == nil {
		_ = conn.Control(func(fd uintptr) { _ = unix.Shutdown(int(fd), how) })
	}
}

func (p *packets) close() { _ = p.file.Close() }

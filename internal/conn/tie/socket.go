package tie

import (
	"context"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/transport"
)

// serverProbe is the idle time after which the kernel checks whether the server still has the tie.
const serverProbe = 15 * time.Second

// Simulated is a server's end of a connection in a simulated network, where io.EOF means an orderly close.
type Simulated interface{ Direct() bool }

// IsDirect reports whether an accepted connection is known to end at the client's own kernel. A proxy
// may close a connection in the name of a client that lives. claimed is the client's view, and may be zero.
//
// Address translation keeps the mark that [Mark.Dial] gives a connection. Without the mark, the server must see
// the very address and port that the client has.
func IsDirect(conn net.Conn, claimed transport.Tie) (direct bool) {
	if sim, ok := transport.Find[Simulated](conn); ok {
		return sim.Direct()
	}
	control(conn, func(fd uintptr) { direct = isMarked(fd) })
	return direct || claimed.Client.IsValid() && claimed.Client == transport.TieOf(conn.RemoteAddr(), conn.LocalAddr()).Client
}

// Mark is the odd segment size with which a client marks the SYN of a tie.
type Mark uint32

const (
	// UsualMark is the mark that a tie tries first.
	UsualMark Mark = 1111
	// SmallMark is for a path that lowers the usual one. It fits into the 576 bytes that every IPv4 host must take.
	SmallMark Mark = 499
)

// Dial opens a connection for a tie. Its Close is a reset.
func (m Mark) Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	var d net.Dialer
	if network == "tcp" {
		d.Control = m.set
	}
	conn, err := d.DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	_ = transport.SetSilence(conn, serverProbe, transport.ClientSilence) // if it fails, the connection has ended
	return resetting{conn}, nil
}

// resetting is a connection that only the end of this process closes in order.
type resetting struct{ net.Conn }

func (c resetting) NetConn() net.Conn { return c.Conn }

func (c resetting) Close() error {
	control(c.Conn, func(fd uintptr) {
		_ = unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}) // if it fails, the connection has ended
		resetNow(fd)
	})
	return c.Conn.Close()
}

// control calls f with the TCP socket below conn, if there is an open one.
func control(conn net.Conn, f func(fd uintptr)) {
	tcp, ok := transport.Find[*net.TCPConn](conn)
	if !ok {
		return
	}
	raw, err := tcp.SyscallConn()
	if err == nil {
		_ = raw.Control(f)
	}
}

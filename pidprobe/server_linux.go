package pidprobe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// ServerConfig has the settings of a [Server]. The zero value is ready to use.
type ServerConfig struct {
	// Name is the host name in answers to questions without a host. If it is empty, the
	// kernel's host name is used. Use the fully qualified name: clients recognise the host by
	// it.
	Name string
	// Rate is the largest number of valid questions per second that are handled in total.
	// Questions that need no answer count too. SourceRate is the largest number per second
	// from one address (IPv6: one /64 network). Questions over a limit are dropped; clients ask
	// again. 0 means DefaultRate or DefaultSourceRate. A negative number means no limit.
	Rate, SourceRate int
	// Workers is the number of goroutines that answer; 0 means 1. It limits the processor time
	// that a flood of questions can use. More workers help only on hosts with many processors,
	// because all workers share one socket.
	Workers int
}

const (
	// DefaultRate is the default limit of valid questions per second in total.
	DefaultRate = 1_000_000
	// DefaultSourceRate is the default limit of valid questions per second from one address.
	DefaultSourceRate = 500_000
)

// receiveBuffer is the size of the socket's buffer, in bytes. It holds the questions that
// arrive while this process waits for a processor.
const receiveBuffer = 4 << 20

// Server answers questions of the pidstat protocol about processes of this host.
type Server struct {
	conn    *net.UDPConn
	name    []byte
	workers int
	limit   *limiter
	start   time.Time
	subs    *subscriptions

	asked, answered, refused, limited atomic.Uint64
}

// Stats counts datagrams since the start.
type Stats struct {
	Asked    uint64 // all datagrams received
	Answered uint64 // answers sent
	Refused  uint64 // datagrams that are not valid questions
	Limited  uint64 // questions dropped because of ServerConfig.Rate or SourceRate
	Pushed   uint64 // notices sent, each to tell a subscriber that a process has ended
}

// Listen opens a socket for a [Server]; an empty host means all addresses of this host, IPv4
// and IPv6. It fails if the port is in use.
func Listen(ctx context.Context, host string, port uint16) (*net.UDPConn, error) {
	var lc net.ListenConfig
	pc, err := lc.ListenPacket(ctx, "udp", net.JoinHostPort(host, fmt.Sprint(port)))
	if err != nil {
		return nil, fmt.Errorf("cannot open the pidstat port: %w", err)
	}
	return pc.(*net.UDPConn), nil
}

// NewServer makes a server on a socket. The server owns the socket from then on, unless
// NewServer returns an error.
func NewServer(conn *net.UDPConn, cfg ServerConfig) (*Server, error) {
	if cfg.Name == "" {
		cfg.Name, _ = os.Hostname()
	}
	if cfg.Name == "" || len(cfg.Name) > maxHost {
		return nil, fmt.Errorf("the host name %q cannot be used in answers: it must have 1 to %d bytes", cfg.Name, maxHost)
	}
	if err := requestAddresses(conn); err != nil {
		return nil, fmt.Errorf("cannot set up the pidstat socket: %w", err)
	}
	_ = conn.SetReadBuffer(receiveBuffer) // the kernel may limit it (net.core.rmem_max)
	s := &Server{conn: conn, name: []byte(cfg.Name), workers: max(cfg.Workers, 1)}
	s.limit = newLimiter(cmp.Or(cfg.Rate, DefaultRate), cmp.Or(cfg.SourceRate, DefaultSourceRate))
	s.start = time.Now().Add(-time.Hour) // long ago, so that token buckets start full: see limiter.allow
	s.subs = newSubscriptions(conn, s.start)
	return s, nil
}

// Addr returns the address of the server's socket.
func (s *Server) Addr() *net.UDPAddr { return s.conn.LocalAddr().(*net.UDPAddr) }

// Stats returns the counters.
func (s *Server) Stats() Stats {
	return Stats{s.asked.Load(), s.answered.Load(), s.refused.Load(), s.limited.Load(), s.subs.pushed.Load()}
}

// Serve answers until the context ends, then closes the socket and returns nil.
func (s *Server) Serve(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { s.conn.Close() })
	defer stop()
	defer s.conn.Close()
	defer s.subs.close()
	var wg sync.WaitGroup
	errs := make([]error, s.workers)
	for i := range s.workers {
		wg.Go(func() {
			errs[i] = (&worker{s: s, pids: newPidChecker()}).run()
			s.conn.Close() // if one worker fails, all stop
		})
	}
	wg.Wait()
	if ctx.Err() != nil {
		return nil
	}
	return errors.Join(errs...)
}

// worker answers questions, one after the other.
type worker struct {
	s        *Server
	pids     *pidChecker
	question [maxDatagram]byte
	control  [64]byte // has room for one control message with an address
	reply    [maxReply]byte
}

func (w *worker) run() error {
	defer w.pids.close()
	for {
		n, controls, flags, from, err := w.s.conn.ReadMsgUDPAddrPort(w.question[:], w.control[:])
		switch {
		case errors.Is(err, unix.ENOMEM), errors.Is(err, unix.ENOBUFS):
			continue // the lack of memory is temporary
		case err != nil:
			return fmt.Errorf("cannot receive on the pidstat port: %w", err)
		}
		w.s.asked.Add(1)
		if flags&unix.MSG_TRUNC != 0 {
			w.s.refused.Add(1)
			continue
		}
		control := sameAddress(w.control[:controls])
		reply := w.answer(w.question[:n], from, control)
		if reply == nil {
			continue
		}
		_, _, err = w.s.conn.WriteMsgUDPAddrPort(reply, control, from)
		switch {
		case err == nil:
			w.s.answered.Add(1)
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("cannot send on the pidstat port: %w", err)
		}
		// Without a route or permission, the answer is dropped: clients ask again.
	}
}

// answer returns the answer to a datagram, or nil if it gets none.
func (w *worker) answer(datagram []byte, from netip.AddrPort, control []byte) []byte {
	q, ok := parseQuestion(datagram)
	if !ok {
		w.s.refused.Add(1)
		return nil
	}
	now := time.Since(w.s.start)
	source := sourceOf(from.Addr())
	if !w.s.limit.allow(now, source) {
		w.s.limited.Add(1)
		return nil
	}
	host := q.host
	if len(host) == 0 {
		host = w.s.name
	}
	verdict, birth := w.pids.check(q.pid), ""
	if q.want&wantNotice != 0 && verdict == Alive {
		verdict, birth = w.s.subs.ask(now, &q, host, from, control)
	}
	if verdict == Dead {
		verdict = inContinuedJobs(q.pid)
	}
	if birth == "" && !q.want.wants(verdict) {
		return nil
	}
	return appendAnswer(w.reply[:0], q.number, verdict, host, birth)
}

// requestAddresses asks the kernel for the control messages that sameAddress needs. A socket
// that is bound to one address does not need them, and is a little faster without.
func requestAddresses(conn *net.UDPConn) error {
	if !conn.LocalAddr().(*net.UDPAddr).IP.IsUnspecified() {
		return nil
	}
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	var failed error
	err = raw.Control(func(fd uintptr) {
		domain, err := unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_DOMAIN)
		switch {
		case err != nil:
			failed = err
		case domain == unix.AF_INET6:
			failed = unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1)
		default:
			failed = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_PKTINFO, 1)
		}
	})
	return errors.Join(err, failed)
}

// sameAddress turns the control message of a question into one for its answer (ip(7),
// IP_PKTINFO; ipv6(7), IPV6_PKTINFO). The source address of the answer is then the destination
// address of the question. Clients drop an answer from any other address of this host.
//
// sameAddress clears the interface index, so that the kernel routes the answer. The exception is
// a question to an IPv6 link-local address: its answer must use the same interface.
func sameAddress(control []byte) []byte {
	if len(control) == 0 {
		return nil
	}
	h, info, _, err := unix.ParseOneSocketControlMessage(control)
	switch {
	case err != nil:
		return nil
	case h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_PKTINFO && len(info) >= unix.SizeofInet6Pktinfo:
		if a := netip.AddrFrom16([16]byte(info[:16])); a.Is4In6() || !a.IsLinkLocalUnicast() {
			clear(info[16:])
		}
	case h.Level == unix.IPPROTO_IP && h.Type == unix.IP_PKTINFO && len(info) >= unix.SizeofInet4Pktinfo:
		clear(info[:4])
	default:
		return nil
	}
	return control
}

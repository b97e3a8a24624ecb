package checkpoint

import (
	"encoding/binary"
	"net"
	"syscall"

	sk_inet "github.com/checkpoint-restore/go-criu/v8/crit/images/sk-inet"
	"golang.org/x/sys/unix"
)

// The states in which a socket waits for clients: TCP_LISTEN for TCP, and TCP_CLOSE, which the
// kernel also uses for an unconnected UDP socket (the kernel's include/net/tcp_states.h).
const (
	tcpListen = 10
	tcpClose  = 7
)

// checkPortsFree returns an error if another process is bound to a port at which the job listens.
// CRIU does not notice such a conflict, because it sets SO_REUSEPORT while it restores a socket.
// Without this check, a second copy of a server could share the port with the first, and take half
// of its clients. Sockets on which the job itself has set SO_REUSEPORT are skipped.
func checkPortsFree(images string) error {
	files, err := readFiles(images)
	if err != nil {
		return err
	}
	for _, f := range files {
		s := f.GetIsk()
		if s == nil || s.GetSrcPort() == 0 || s.GetOpts().GetSoReuseport() {
			continue
		}
		kind := "TCP"
		switch {
		case s.GetProto() == unix.IPPROTO_TCP && s.GetState() == tcpListen:
		case s.GetProto() == unix.IPPROTO_UDP && s.GetState() == tcpClose:
			kind = "UDP"
		default:
			continue
		}
		if tryBind(s) == syscall.EADDRINUSE {
			return fail(Temp, syscall.EADDRINUSE, "another process already uses its %s port %d", kind, s.GetSrcPort())
		}
	}
	return nil
}

// tryBind binds a new socket to the address of a saved socket, and then closes the new socket.
// This lets the kernel decide which addresses and IP versions overlap.
func tryBind(s *sk_inet.InetSkEntry) error {
	fd, err := unix.Socket(int(s.GetFamily()), int(s.GetType())|unix.SOCK_CLOEXEC, int(s.GetProto()))
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	// Connections in TIME_WAIT are no conflict: see SO_REUSEADDR in socket(7).
	if s.GetProto() == unix.IPPROTO_TCP || s.GetOpts().GetReuseaddr() {
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err != nil {
			return err
		}
	}
	var addr [16]byte // in network byte order; CRIU saves the same bytes as 32-bit words
	for i, word := range s.GetSrcAddr()[:min(len(s.GetSrcAddr()), 4)] {
		binary.NativeEndian.PutUint32(addr[4*i:], word)
	}
	if s.GetFamily() == unix.AF_INET {
		return unix.Bind(fd, &unix.SockaddrInet4{Port: int(s.GetSrcPort()), Addr: [4]byte(addr[:4])})
	}
	only := 0
	if s.GetV6Only() {
		only = 1
	}
	if err := unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, only); err != nil {
		return err
	}
	name := &unix.SockaddrInet6{Port: int(s.GetSrcPort()), Addr: addr}
	if link, err := net.InterfaceByName(s.GetIfname()); err == nil {
		name.ZoneId = uint32(link.Index) // a link-local address needs it
	}
	return unix.Bind(fd, name)
}

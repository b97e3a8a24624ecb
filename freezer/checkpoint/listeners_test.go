package checkpoint

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/sk-inet"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/sk-opts"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// TestPortsAreTakenOnlyWhereTheyOverlap opens a socket, which stands for a socket of another
// process. Then it checks whether a saved socket of a job can use the same port, at the same
// address or at another one.
func TestPortsAreTakenOnlyWhereTheyOverlap(t *testing.T) {
	testenv.Need(t, testenv.SocketDiag) // without it, CRIU saves no socket
	t.Parallel()
	for _, c := range []struct {
		other, saved string
		ipv6Only     bool // of the saved socket
		taken        bool
	}{
		{"127.0.0.1", "127.0.0.1", false, true},
		{"127.0.0.1", "127.0.0.2", false, false},
		{"127.0.0.1", "0.0.0.0", false, true},
		{"0.0.0.0", "127.0.0.1", false, true},
		{"0.0.0.0", "::1", false, false},
		{"0.0.0.0", "::", false, true},
		{"0.0.0.0", "::", true, false},
		{"::1", "0.0.0.0", false, false},
		{"::1", "::", true, true},
	} {
		if !testenv.HasLoopback(t, c.other) || !testenv.HasLoopback(t, c.saved) {
			continue
		}
		for _, tcp := range []bool{true, false} {
			a := netip.MustParseAddr(c.saved)
			s := &sk_inet.InetSkEntry{
				Family: proto.Uint32(unix.AF_INET6), Type: proto.Uint32(unix.SOCK_STREAM), Proto: proto.Uint32(unix.IPPROTO_TCP),
				V6Only: &c.ipv6Only, Opts: &sk_opts.SkOptsEntry{},
			}
			if a.Is4() {
				s.Family = proto.Uint32(unix.AF_INET)
			}
			for word := range slices.Chunk(a.AsSlice(), 4) {
				s.SrcAddr = append(s.SrcAddr, binary.NativeEndian.Uint32(word))
			}
			version, host := "6", net.JoinHostPort(c.other, testenv.FreePort(t))
			if netip.MustParseAddr(c.other).Is4() {
				version = "4"
			}
			if tcp {
				ln, err := net.Listen("tcp"+version, host)
				if err != nil {
					t.Fatal(err)
				}
				defer ln.Close()
				s.SrcPort = proto.Uint32(uint32(ln.Addr().(*net.TCPAddr).Port))
			} else {
				conn, err := net.ListenPacket("udp"+version, host)
				if err != nil {
					t.Fatal(err)
				}
				defer conn.Close()
				s.SrcPort = proto.Uint32(uint32(conn.LocalAddr().(*net.UDPAddr).Port))
				s.Type, s.Proto = proto.Uint32(unix.SOCK_DGRAM), proto.Uint32(unix.IPPROTO_UDP)
			}
			if err := tryBind(s); err != nil && err != syscall.EADDRINUSE || (err != nil) != c.taken {
				t.Errorf("other %s, saved %s, IPv6 only: %v, TCP: %v: got %v, want taken: %v", c.other, c.saved, c.ipv6Only, tcp, err, c.taken)
			}
		}
	}
}

package pidprobe

import (
	"fmt"
	"net"
	"os"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// burst asks many questions of different lengths at once. It checks that each connection gets
// all answers to its own questions, and no others.
func burst(t *testing.T, conns []net.Conn, rounds int) {
	t.Helper()
	own := os.Getpid()
	for round := range rounds {
		want := make([]map[string]bool, len(conns))
		for c, conn := range conns {
			want[c] = map[string]bool{}
			for i := range 40 {
				host := fmt.Sprintf("h%d-%d-%0*d", c, round, 1+i/8%3, i)
				pid, exists := own, 1
				if i%3 == 0 {
					pid, exists = 1<<31-1-i, 0
				}
				want[c][fmt.Sprintf("EXIS %d %d %s", pid, exists, host)] = true
				send(t, conn, fmt.Sprintf("PIDR %d %s", pid, host))
			}
		}
		for c, conn := range conns {
			buf := make([]byte, 512)
			for len(want[c]) > 0 {
				_ = conn.SetReadDeadline(time.Now().Add(20 * time.Second))
				n, err := conn.Read(buf)
				if err != nil {
					t.Fatalf("round %d, connection %d to %v: %d answers are missing: %v", round, c, conn.RemoteAddr(), len(want[c]), err)
				}
				if !want[c][string(buf[:n])] {
					t.Fatalf("round %d, connection %d: the answer %q is to no question of this connection", round, c, buf[:n])
				}
				delete(want[c], string(buf[:n]))
			}
		}
	}
}

// listenAddrs has the addresses on which a server can listen, one for each kind of socket. For
// each it has addresses at which the server can then be reached.
func listenAddrs(t *testing.T) map[string][]string {
	addrs := map[string][]string{
		"":        testenv.Loopbacks(t, "127.0.0.1", "127.0.0.7", "::1"),
		"0.0.0.0": {"127.0.0.1", "127.0.0.7"},
	}
	for _, addr := range testenv.Loopbacks(t, "127.0.0.7", "::1") {
		addrs[addr] = []string{addr}
	}
	return addrs
}

func TestEveryQuestionOfABurstIsAnswered(t *testing.T) {
	for host, reached := range listenAddrs(t) {
		s := serve(t, host, ServerConfig{})
		var conns []net.Conn
		for _, addr := range reached {
			conns = append(conns, dialServer(t, s, addr), dialServer(t, s, addr))
		}
		burst(t, conns, 20)
	}
}

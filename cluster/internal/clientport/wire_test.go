package clientport

import (
	"io"
	"net"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/internal/conn/streams"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/transport"
)

// TestTranscriptsOverTCPAndUNIXSockets plays each transcript in five ways: over TCP, over a
// UNIX socket, with each byte in a write of its own, with CR LF at the end of lines, and with
// all clients as streams of one connection.
func TestTranscriptsOverTCPAndUNIXSockets(t *testing.T) {
	for _, name := range nodetest.TranscriptNames() {
		for _, how := range []struct {
			name, network string
			wire          nodetest.Wire
		}{
			{"tcp", "tcp", nodetest.Wire{}},
			{"unix", "unix", nodetest.Wire{}},
			{"bytes", "tcp", nodetest.Wire{Bytewise: true}},
			{"crlf", "tcp", nodetest.Wire{CRLF: true}},
			{"streams", "tcp", nodetest.Wire{Dial: streamDialer()}},
		} {
			if how.name == "streams" && strings.Contains(nodetest.Transcript(name), "ANCHOR") {
				continue // processes cannot inherit a stream
			}
			t.Run(name+"/"+how.name, func(t *testing.T) {
				t.Parallel()
				node := nodetest.New(t)
				_, addr := startTestServer(t, node, how.network, nil)
				how.wire.Table, how.wire.Node, how.wire.Addrs = node, node, []net.Addr{addr}
				how.wire.Play(t, nodetest.Transcript(name))
			})
		}
	}
}

// streamDialer returns a dial function. All its connections are streams of one TCP connection.
func streamDialer() func(testing.TB, net.Addr) net.Conn {
	var carrier *streams.Conn
	return func(t testing.TB, addr net.Addr) net.Conn {
		t.Helper()
		if carrier == nil {
			conn := nodetest.DialTest(t, addr)
			if _, err := io.WriteString(conn, "proto 2\nstreams\nVERSION\n\n"); err != nil {
				t.Fatal(err)
			}
			expect(t, conn, "proto 2 n1\nstreams\n")
			carrier = streams.New(conn, streams.Config{Unused: time.Minute, WriteTimeout: time.Minute})
			go func() { _ = carrier.Run() }()
		}
		s, err := carrier.Open()
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
}

// startTestServer serves a fake node on a new listener.
func startTestServer(t testing.TB, n *nodetest.Node, network string, change func(*Config)) (*Server, net.Addr) {
	t.Helper()
	addr := "127.0.0.1:0"
	if network == "unix" {
		addr = t.TempDir() + "/socket"
	}
	ln, err := Listen(t.Context(), network, addr)
	if err != nil {
		t.Fatal(err)
	}
	cfg := Config{Logger: hclog.NewNullLogger()}
	if change != nil {
		change(&cfg)
	}
	s := Start(n, []net.Listener{ln}, cfg)
	t.Cleanup(s.Close)
	return s, ln.Addr()
}

func TestEndOfARollCallSparesThoseOfOtherStreams(t *testing.T) {
	testenv.Need(t, testenv.TCPDetails)
	if runtime.GOOS == "darwin" {
		t.Skip("macOS does not say when a packet has arrived")
	}
	t.Parallel()
	node, dial := nodetest.New(t), streamDialer()
	_, addr := startTestServer(t, node, "tcp", nil)
	plain, other := &session{conn: dial(t, addr), node: node}, &session{conn: dial(t, addr), node: node}
	nodetest.Must(t, nodetest.WaitUntil("the connection is quiet", func() bool { return transport.Silence(plain.conn) > 50*time.Millisecond }))
	h := new(sessionHold)
	plain.beginRollCall(h)
	other.beginRollCall(h)
	other.endRollCall()
	nodetest.Must(t, nodetest.WaitUntil("the kernel answers the roll call", func() bool { return !plain.isAbsent(h) }))
}

package clientport

import (
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
)

// TestClientsOfOtherProtocols sends HTTP and TLS to the port for clients. Each client gets an
// error of its own protocol. Lock commands in an HTTP body are not carried out.
func TestClientsOfOtherProtocols(t *testing.T) {
	n := nodetest.New(t)
	n.LockAs(t, "X", "nightly")
	_, addr := startTestServer(t, n, "tcp", func(cfg *Config) { cfg.HTTP = "127.0.0.1:1755" })
	url := "http://" + addr.String() + "/"

	body := "\nuser x\nlocks nightly\nBREAK_LOCK\n\nlocks taken\nLOCK\n\nEOF\n"
	resp, err := http.Post(url, "text/plain", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	text, err := io.ReadAll(resp.Body)
	resp.Body.Close()
	if err != nil || resp.StatusCode != http.StatusBadRequest || !strings.Contains(string(text), "http://127.0.0.1:1755/") {
		t.Errorf("got %s, %q, %v; want 400 and the address of the HTTP port", resp.Status, text, err)
	}
	if n.Holder("nightly") != "X" || n.Holder("taken") != "" {
		t.Errorf("the owner of the lock nightly is %q, and the owner of the lock taken is %q; want X and nobody", n.Holder("nightly"), n.Holder("taken"))
	}

	if _, err := tls.Dial("tcp", addr.String(), &tls.Config{InsecureSkipVerify: true}); err == nil || !strings.Contains(err.Error(), "handshake failure") {
		t.Errorf("TLS: got error %v, want handshake failure", err)
	}
	mustServe(t, addr)
}

// TestClientsWithoutAHostName uses an IPC::Locker client whose host name does not resolve. The
// client sends an empty name. Instead, the node uses the host from which the client connects,
// both in the owner and as the host of the process.
func TestClientsWithoutAHostName(t *testing.T) {
	n := nodetest.New(t)
	_, addr := startTestServer(t, n, "tcp", nil)
	c := nodetest.DialTest(t, addr)
	io.WriteString(c, "user _41_me\nlocks a\nblock 1\ntimeout 0\nautounlock 1\npid 41\nhostname \nLOCK\n")
	expect(t, c, "owner h1_41_me\nlocked 1\nlockname a\n\n\n")
	io.WriteString(c, "user _41_me\nlocks a\nUNLOCK\n")
	expect(t, c, "owner \nlocked 0\n\n\n")
	io.WriteString(c, "LOCK\n")
	expect(t, c, "owner h1_41_me\nlocked 1\nlockname a\n\n\n")
	if err := n.Dead(t.Context(), schema.Process{Host: "h1", PID: 41}); err != nil {
		t.Fatal(err)
	}
	if got := n.Holder("a"); got != "" {
		t.Errorf("after the end of the process, the lock is held by %q, want nobody", got)
	}

	s := &session{node: n, conn: remoteConn{}}
	if got := s.clientHost(); got != "192.0.2.7" {
		t.Errorf("a client on another host: got host %q, want 192.0.2.7", got)
	}
}

// remoteConn is a connection from another host.
type remoteConn struct{ net.Conn }

func (remoteConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 7), Port: 9} }
func (remoteConn) LocalAddr() net.Addr  { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 1751} }

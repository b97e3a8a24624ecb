package clientport

import (
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/conn/streams"
	"github.com/lockerd/lockerd/transport"
)

func TestOnlyAnOrderlyCloseOfATiedConnectionEndsAHold(t *testing.T) {
	const lock, renew = "tied ENDS\nLOCK\n", "fence 1\nRENEW\n"
	for _, c := range []struct {
		name, requests          string
		off, reset, stops, ends bool
	}{
		{name: "closed", requests: lock, ends: true},
		{name: "tied by a renewal", requests: "LOCK\ntied ENDS\n" + renew, ends: true},
		{name: "untied by a renewal", requests: lock + renew},
		{name: "no promise", requests: "LOCK\n"},
		{name: "no autounlock", requests: "autounlock 0\n" + lock},
		{name: "watched", requests: "hostname h3\n" + lock},
		{name: "proxy", requests: "tied 192.0.2.7:4711 192.0.2.1:1751\nLOCK\n"},
		{name: "transparent proxy", requests: "tied 192.0.2.7:4711 SERVER\nLOCK\n"},
		{name: "reset", requests: lock, reset: true},
		{name: "turned off", requests: lock, off: true},
		{name: "the server stops", requests: lock, stops: true},
	} {
		for _, carried := range []bool{false, true} {
			t.Run(fmt.Sprint(c.name, "/stream=", carried), func(t *testing.T) {
				t.Parallel()
				node := nodetest.New(t)
				node.Apply(fsm.UseFormat{Format: fsm.LatestFormat}, nil)
				s, addr := startTestServer(t, node, "tcp", func(cfg *Config) {
					if !c.off {
						cfg.HangupGrace = time.Second
					}
				})
				socket := nodetest.DialTest(t, addr).(*net.TCPConn)
				conn := net.Conn(socket)
				if carried {
					conn = streamOver(t, socket)
				}
				requests := strings.NewReplacer("ENDS", fmt.Sprint(socket.LocalAddr(), " ", addr), "SERVER", addr.String()).Replace(c.requests)
				fmt.Fprint(conn, "proto 2\nuser ann\nlocks a\ntimeout 0\nautounlock 1\npid 7\nhostname desk\n", requests, "PING\n")
				awaitReply(t, conn, transport.ReplyPong)
				if c.reset {
					nodetest.Must(t, socket.SetLinger(0))
				}
				if c.stops {
					s.Close()
				}
				socket.Close()
				nodetest.Must(t, nodetest.WaitUntil("the end of the session", func() bool { return s.clients() == 0 }))
				if node.Holder("a") != "ann" {
					t.Fatal("the holder has had no time to return")
				}
				node.Advance(1001)
				if ended := node.Holder("a") == ""; ended != c.ends {
					t.Errorf("the hold has ended: %v, want %v", ended, c.ends)
				}
			})
		}
	}
}

func awaitReply(t *testing.T, conn io.Reader, kind transport.ReplyKind) {
	for in := transport.NewReplyReader(conn); ; {
		r, err := in.Next()
		nodetest.Must(t, err)
		if r.Kind == kind {
			return
		}
	}
}

func streamOver(t *testing.T, socket net.Conn) net.Conn {
	fmt.Fprint(socket, "proto 2\nstreams\nVERSION\n")
	awaitReply(t, socket, transport.ReplyStreams)
	c := streams.New(socket, streams.Config{Unused: time.Minute, WriteTimeout: time.Minute})
	go c.Run() // ends with the socket
	st, err := c.Open()
	nodetest.Must(t, err)
	return st
}

func TestAnAnswerThatCrossesTheCloseChangesNothing(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	nodetest.Must(t, err)
	defer ln.Close()
	for _, orderly := range []bool{true, false} {
		client := nodetest.DialTest(t, ln.Addr()).(*net.TCPConn)
		conn, err := ln.Accept()
		nodetest.Must(t, err)
		defer conn.Close()
		if !orderly {
			nodetest.Must(t, client.SetLinger(0))
		}
		client.Close()
		fmt.Fprintln(conn, "pong")
		io.Copy(io.Discard, conn)
		got := closedByClient(conn)
		if got != orderly {
			t.Errorf("closed in order: got %v, want %v", got, orderly)
		}
	}
}

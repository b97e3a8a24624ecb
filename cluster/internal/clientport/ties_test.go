package clientport

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/internal/conn/tie"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/transport"
)

func TestOnlyAnOrderlyCloseOfADirectTieLeavesATrace(t *testing.T) {
	secret := tie.Secret{1}
	// pasta copies the segment size of the connection that it carries.
	pasta := net.Dialer{Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) { _ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, 1111) })
	}}
	for _, c := range []struct {
		name, settings, lines    string
		dialer                   *net.Dialer // instead of the mark
		off, reset, stops, small bool
		answer                   tie.Answer
		closed                   tie.Cover
	}{
		{name: "whole", lines: "whole\n", answer: tie.Accepted, closed: tie.Whole},
		{name: "new", answer: tie.Accepted, closed: tie.Partial},
		{name: "no longer whole", lines: "whole\r\npartial\r\n", answer: tie.Accepted, closed: tie.Partial},
		{name: "other input", lines: "whole\nPING\n", answer: tie.Accepted},
		{name: "reset", lines: "whole\n", reset: true, answer: tie.Accepted},
		{name: "the server stops", lines: "whole\n", stops: true, answer: tie.Accepted},
		{name: "equal ends", dialer: new(net.Dialer), settings: "tied ENDS\n", answer: tie.Accepted, closed: tie.Partial},
		{name: "small mark", small: true, answer: tie.Accepted, closed: tie.Partial},
		{name: "no mark", dialer: new(net.Dialer), answer: tie.Indirect},
		{name: "half a mark", dialer: &pasta, answer: tie.Indirect},
		{name: "watched", settings: "hostname h3\n", answer: tie.Watched},
		{name: "turned off", off: true, answer: tie.Off},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			var ties Ties
			s, addr := startTestServer(t, nodetest.New(t), "tcp", func(cfg *Config) {
				if cfg.Ties = &ties; !c.off {
					cfg.HangupGrace = time.Second
				}
			})
			dial := tie.UsualMark.Dial
			if c.small {
				dial = tie.SmallMark.Dial
			}
			if c.dialer != nil {
				dial = c.dialer.DialContext
			}
			conn, err := dial(t.Context(), "tcp", addr.String())
			nodetest.Must(t, err)
			defer conn.Close()
			settings := strings.ReplaceAll(c.settings, "ENDS", fmt.Sprint(conn.LocalAddr(), " ", addr))
			if c.dialer == nil {
				settings += insteadOfMark(conn)
			}
			fmt.Fprintf(conn, "proto 2\npid 7\nhostname desk\n%stie %x\nVERSION\n", settings, secret)
			replies := bufio.NewScanner(conn)
			replies.Scan() // the protocol's version
			replies.Scan()
			if replies.Text() != string(c.answer) {
				t.Fatalf("got the answer %q, want %q", replies.Text(), c.answer)
			}
			io.WriteString(conn, c.lines)
			if c.stops {
				s.Move(t.Context(), nil)
				if replies.Scan() {
					t.Errorf("the server has written %q to a tie", replies.Text())
				}
			}
			if c.reset {
				conn.Close()
			}
			socket, _ := transport.Find[*net.TCPConn](conn)
			socket.Close()
			nodetest.Must(t, nodetest.WaitUntil("the end of the session", func() bool { return s.clients() == 0 }))
			if got := ties.Observations([]tie.Key{secret.Key()})[secret.Key()]; got.Open != tie.None || got.Closed != c.closed {
				t.Errorf("got %+v, want a close with the cover %d", got, c.closed)
			}
		})
	}
}

func TestANodeForgetsOldClosesOfTies(t *testing.T) {
	var ties Ties
	for i := range maxClosed + 10 {
		key := tie.Key{byte(i), byte(i >> 8), byte(i >> 16)}
		ties.note(key, tie.None, tie.Whole)
		ties.noteEnd(key, tie.Whole, true, time.Second)
	}
	if len(ties.records) != maxClosed || len(ties.Observations([]tie.Key{{9}, {10}})) != 1 {
		t.Errorf("the node remembers %d closes, and of these %v", len(ties.records), ties.Observations([]tie.Key{{9}, {10}}))
	}
}

// insteadOfMark returns the setting that proves a direct connection, if this kernel does not show the mark.
func insteadOfMark(conn net.Conn) string {
	if testenv.Has(testenv.TCPDetails) {
		return ""
	}
	return fmt.Sprintln("tied", conn.LocalAddr(), conn.RemoteAddr())
}

// greetTie returns a connection and the server's answer to its greeting.
func greetTie(t *testing.T, addr net.Addr, user string, secret tie.Secret, round any) (net.Conn, tie.Answer) {
	conn, err := tie.UsualMark.Dial(t.Context(), "tcp", addr.String())
	nodetest.Must(t, err)
	t.Cleanup(func() { conn.Close() })
	fmt.Fprintf(conn, "proto 2\nuser desk_7_%s\npid 7\nhostname desk\n%stie %x %v\nVERSION\n", user, insteadOfMark(conn), secret, round)
	replies := bufio.NewScanner(conn)
	replies.Scan() // the protocol's version
	replies.Scan()
	return conn, tie.Answer(replies.Text())
}

func TestAWholeTieReplacesThoseOfEarlierRounds(t *testing.T) {
	var ties Ties
	s, addr := startTestServer(t, nodetest.New(t), "tcp", func(cfg *Config) { cfg.Ties, cfg.HangupGrace = &ties, time.Second })
	secret := tie.Secret{1}
	greetTie(t, addr, "ann", secret, 0)
	greetTie(t, addr, "ann", tie.Secret{2}, 0)
	greetTie(t, addr, "ann", secret, 1) // to another address of the server
	renewed, _ := greetTie(t, addr, "ann", secret, 1)
	if s.clients() != 4 {
		t.Fatalf("a partial tie has left %d of 4 ties", s.clients())
	}
	io.WriteString(renewed, "whole\n")
	nodetest.Must(t, nodetest.WaitUntil("the end of the first tie", func() bool { return s.clients() == 3 }))
	if got := ties.Observations([]tie.Key{secret.Key()})[secret.Key()]; got != (tie.Observation{Open: tie.Whole}) {
		t.Errorf("got %+v, want an open tie and no close", got)
	}
}

// The tie of a deputy never becomes whole. An earlier one that stayed open would hide the deputy's end.
func TestAChildlessTieReplacesEarlierOnesAtOnce(t *testing.T) {
	var ties Ties
	s, addr := startTestServer(t, nodetest.New(t), "tcp", func(cfg *Config) { cfg.Ties, cfg.HangupGrace = &ties, time.Second })
	secret := tie.Secret{1}
	greetTie(t, addr, "ann", secret, "0 childless")
	renewed, _ := greetTie(t, addr, "ann", secret, "1 childless")
	socket, _ := transport.Find[*net.TCPConn](renewed)
	socket.Close()
	nodetest.Must(t, nodetest.WaitUntil("the end of both ties", func() bool { return s.clients() == 0 }))
	if got := ties.Observations([]tie.Key{secret.Key()})[secret.Key()]; got.Open != tie.None || got.Closed != tie.Partial {
		t.Errorf("got %+v, want only the close of a partial tie", got)
	}
}

func TestTiesLeaveRoomForOtherUsersAndForHolders(t *testing.T) {
	const room = 32
	s, addr := startTestServer(t, nodetest.New(t), "tcp", func(cfg *Config) {
		cfg.Ties, cfg.HangupGrace, cfg.Memory, cfg.MaxClients = new(Ties), time.Second, 1<<30, room
	})
	ask := func(request string) string {
		conn, err := net.Dial("tcp", addr.String())
		nodetest.Must(t, err)
		defer conn.Close()
		fmt.Fprintf(conn, "proto 2\nuser old\nlocks a\n%s\nEOF\n", request)
		answer, _ := io.ReadAll(conn)
		return string(answer)
	}
	ask("LOCK")
	nodetest.Must(t, nodetest.WaitUntil("the end of the session", func() bool { return s.clients() == 0 }))
	open := 0
	fill := func(user string) (taken int) {
		for ; ; taken++ {
			conn, answer := greetTie(t, addr, user, tie.Secret{byte(open)}, 0)
			if answer == tie.Accepted {
				open++
				continue
			}
			if answer != tie.Full {
				t.Fatalf("%s has got %q", user, answer)
			}
			conn.Close()
			nodetest.Must(t, nodetest.WaitUntil("the end of the refused tie", func() bool { return s.clients() == open }))
			return taken
		}
	}
	if taken, named := fill("ann"), s.Fills()[1].User; taken != 21 || named != "ann" {
		t.Errorf("ann has got %d ties, and the node names %q", taken, named)
	}
	if fill("bob") == 0 {
		t.Error("ann has left no room for bob")
	}
	for i := range room {
		fill(fmt.Sprint("user", i))
	}
	if answer := ask("fence 1\nRENEW"); !strings.Contains(answer, "locked 1") {
		t.Errorf("with %d ties, a holder that reconnects gets %q", open, answer)
	}
}

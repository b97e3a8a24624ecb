package nodetest

import (
	"bufio"
	"embed"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

//go:embed testdata/wire/[^.]*.txt
var transcripts embed.FS

// Transcript returns a file of testdata/wire. The file lists what clients send, and every byte
// that they must get.
//
//	a> LINE      client a sends a line; lines that follow one another go in one write
//	a raw "..."  client a sends these bytes (Go syntax), and no newline
//	a< LINE      client a gets a line, and nothing before it
//	a closed     the server ends the connection, and nothing comes before that
//	a hangup     client a closes
//	a reset      client a closes with a reset
//	a half       client a closes its sending side, and continues to read
//	holder L O   wait until O holds L ("-" for nobody)
//	queue L N    wait until N requests wait for L
//	advance MS   move the table's time
//	fail 0|1     1: the cluster has no leader from now on; 0: it has one again
//	suspend N    the hold with fence N is suspended
//	lifted N     wait until N anchors have been closed
//	dead H P     wait until the node has been told that process P of host H is dead
//
// A client connects when a line names it for the first time. At the end of a transcript, no
// client may have unread bytes.
func Transcript(name string) string {
	b, err := transcripts.ReadFile("testdata/wire/" + name + ".txt")
	if err != nil {
		panic(err)
	}
	return string(b)
}

// TranscriptNames returns the names of all transcripts.
func TranscriptNames() (names []string) {
	files, err := transcripts.ReadDir("testdata/wire")
	if err != nil {
		panic(err)
	}
	for _, f := range files {
		names = append(names, strings.TrimSuffix(f.Name(), ".txt"))
	}
	return names
}

// Wire has the settings for playing transcripts against a server.
type Wire struct {
	Bytewise bool // send each byte in a write of its own
	CRLF     bool // end lines with CR LF

	// Dial connects a client. If it is nil, each client has a socket of its own.
	Dial func(t testing.TB, addr net.Addr) net.Conn

	t       *testing.T
	Table   wireTable
	Node    *Node // nil when played on a cluster
	Addrs   []net.Addr
	clients map[string]*wireClient
	sending string // client with lines to send
	lines   strings.Builder
}

// wireTable is the part of a lock table that transcripts use.
type wireTable interface {
	Holder(lock string) string
	QueueLen(lock string) int
}

type wireClient struct {
	net.Conn
	in   *bufio.Reader
	over bool // the connection has ended
}

// Play carries out a transcript. It fails the test at the first line that does not match.
func (w Wire) Play(t *testing.T, script string) {
	w.t = t
	w.clients = make(map[string]*wireClient)
	for i, line := range strings.Split(script, "\n") {
		if err := w.step(line); err != nil {
			t.Fatalf("line %d: %s\n%v", i+1, line, err)
		}
	}
	if err := w.send(); err != nil {
		t.Fatal(err)
	}
	for name, c := range w.clients {
		if c.over {
			continue
		}
		io.WriteString(c, "\nEOF\n")
		if rest, err := io.ReadAll(c.in); err != nil || len(rest) > 0 {
			t.Errorf("at the end, client %s got %q, %v; want nothing", name, rest, err)
		}
	}
}

func (w *Wire) client(name string) *wireClient {
	c := w.clients[name]
	if c == nil {
		dial := w.Dial
		if dial == nil {
			dial = DialTest
		}
		conn := dial(w.t, w.Addrs[len(w.clients)%len(w.Addrs)])
		c = &wireClient{Conn: conn, in: bufio.NewReader(conn)}
		w.clients[name] = c
	}
	return c
}

func (w *Wire) step(line string) error {
	if strings.HasPrefix(line, "#") || line == "" {
		return nil
	}
	verb, rest, _ := strings.Cut(line, " ")
	name, out := strings.CutSuffix(verb, ">")
	if out {
		if w.sending != name {
			if err := w.send(); err != nil {
				return err
			}
		}
		w.sending = name
		w.lines.WriteString(rest)
		if w.CRLF {
			w.lines.WriteByte('\r')
		}
		w.lines.WriteByte('\n')
		return nil
	}
	if err := w.send(); err != nil {
		return err
	}
	if name, in := strings.CutSuffix(verb, "<"); in {
		got, err := w.client(name).in.ReadString('\n')
		if err != nil || got != rest+"\n" {
			return fmt.Errorf("got %q, %v; want this line", got, err)
		}
		return nil
	}
	return w.do(verb, strings.Fields(rest), rest)
}

// do carries out all steps except "a> LINE" and "a< LINE".
func (w *Wire) do(verb string, args []string, rest string) error {
	switch verb {
	case "holder":
		owner := args[1]
		if owner == "-" {
			owner = ""
		}
		return WaitUntil(rest, func() bool { return w.Table.Holder(args[0]) == owner })
	case "queue":
		n, err := strconv.Atoi(args[1])
		return errors.Join(err, WaitUntil(rest, func() bool { return w.Table.QueueLen(args[0]) == n }))
	case "advance":
		n, err := strconv.Atoi(rest)
		w.Node.Advance(schema.Millis(n))
		return err
	case "suspend":
		n, err := strconv.Atoi(rest)
		w.Node.Apply(schema.Suspend{Fence: schema.Fence(n), By: "root@h1", Context: "/c/1"}, nil)
		return err
	case "fail":
		w.Node.Mu.Lock()
		defer w.Node.Mu.Unlock()
		w.Node.Fail = nil
		if rest == "1" {
			w.Node.Fail = ErrFake
		}
		return nil
	case "lifted":
		n, err := strconv.Atoi(rest)
		return errors.Join(err, WaitUntil(rest, func() bool {
			w.Node.Mu.Lock()
			defer w.Node.Mu.Unlock()
			return len(w.Node.lifted) == n
		}))
	case "dead":
		n, err := strconv.Atoi(args[1])
		return errors.Join(err, WaitUntil(rest, func() bool {
			w.Node.Mu.Lock()
			defer w.Node.Mu.Unlock()
			for _, p := range w.Node.dead {
				if p.Host == args[0] && int(p.PID) == n {
					return true
				}
			}
			return false
		}))
	}
	c := w.client(verb)
	switch what, arg, _ := strings.Cut(rest, " "); what {
	case "raw":
		b, err := strconv.Unquote(arg)
		if err != nil {
			return err
		}
		return w.write(c, b)
	case "closed":
		c.over = true
		if rest, err := io.ReadAll(c.in); err != nil && !errors.Is(err, syscall.ECONNRESET) || len(rest) > 0 {
			return fmt.Errorf("got %q, %v; want the end of the connection", rest, err)
		}
		return nil
	case "hangup":
		c.over = true
		return c.Close()
	case "reset":
		c.over = true
		if tcp, ok := c.Conn.(*net.TCPConn); ok {
			tcp.SetLinger(0)
		}
		return c.Close()
	case "half":
		return c.Conn.(interface{ CloseWrite() error }).CloseWrite()
	}
	return errors.New("unknown step")
}

// send sends the lines that have been gathered.
func (w *Wire) send() error {
	if w.sending == "" {
		return nil
	}
	c := w.client(w.sending)
	b := w.lines.String()
	w.sending = ""
	w.lines.Reset()
	return w.write(c, b)
}

func (w *Wire) write(c *wireClient, b string) error {
	if !w.Bytewise {
		_, err := io.WriteString(c, b)
		return err
	}
	for i := range len(b) {
		if _, err := c.Write([]byte{b[i]}); err != nil {
			return err
		}
		if i%7 == 0 {
			time.Sleep(50 * time.Microsecond) // keeps TCP from joining the bytes into one segment
		}
	}
	return nil
}

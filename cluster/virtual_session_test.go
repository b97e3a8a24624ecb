package cluster

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// This file has the sessions of clients at the nodes of a cluster.

// simTimeout is how long a simulated client waits for an answer. It is far longer than any
// fault.
const simTimeout = time.Hour

// lineClient is a client that speaks the line protocol with one node, over the simulated
// network.
type lineClient struct {
	t     *testing.T
	owner string
	node  string
	conn  net.Conn
	in    *bufio.Reader
}

// simPort returns the address where a simulated node serves clients. It differs from the
// address for peers, so a node that is cut off from the cluster can still serve its clients.
func simPort(id string) string { return id + ":clients" }

// serveClients makes every node that starts later serve clients.
func (s *sim) serveClients() {
	s.configure = func(c *Config) {
		ln, err := s.net.Listen(simPort(c.Name))
		if err != nil {
			s.t.Fatal(err)
		}
		c.Clients, c.Access.Plaintext = []net.Listener{ln}, "any"
	}
}

func (s *sim) dial(ctx context.Context, id, owner string) *lineClient {
	s.t.Helper()
	conn, err := s.net.Dial(ctx, owner, simPort(id))
	if err != nil {
		s.t.Fatalf("%s: dial %s: %v", owner, id, err)
	}
	c := &lineClient{t: s.t, owner: owner, node: id, conn: conn, in: bufio.NewReader(conn)}
	c.send("proto 2\nuser %s\nlocks x\nblock 1\n", owner)
	c.want("proto 2 " + id)
	return c
}

func (c *lineClient) send(format string, args ...any) {
	c.t.Helper()
	if _, err := fmt.Fprintf(c.conn, format, args...); err != nil {
		c.t.Fatalf("%s at %s: send: %v", c.owner, c.node, err)
	}
}

// line reads one line. It fails the test if none comes.
func (c *lineClient) line() string {
	c.t.Helper()
	if err := c.conn.SetReadDeadline(time.Now().Add(simTimeout)); err != nil {
		c.t.Fatal(err)
	}
	line, err := c.in.ReadString('\n')
	if err != nil {
		c.t.Fatalf("%s at %s: read a line: got %q, %v", c.owner, c.node, line, err)
	}
	return strings.TrimSuffix(line, "\n")
}

func (c *lineClient) want(lines ...string) {
	c.t.Helper()
	for _, want := range lines {
		if got := c.line(); got != want {
			c.t.Fatalf("%s at %s: read %q, want %q", c.owner, c.node, got, want)
		}
	}
}

// queue requests the lock, and checks the place in the queue. The parameter holder is the owner
// that has the lock.
func (c *lineClient) queue(holder string, place int) {
	c.t.Helper()
	c.send("LOCK\n")
	c.want("print_waiting "+holder, fmt.Sprint("place ", place))
}

// granted reads a grant, compares every line, and returns the fence.
func (c *lineClient) granted(waited bool) schema.Fence {
	c.t.Helper()
	if waited {
		c.want("print_obtained")
	}
	c.want("owner "+c.owner, "locked 1", "lockname x")
	fence, err := strconv.ParseUint(strings.TrimPrefix(c.line(), "fence "), 10, 64)
	if err != nil || fence == 0 {
		c.t.Fatalf("%s at %s: got a bad fence: %v", c.owner, c.node, err)
	}
	c.want("", "")
	return schema.Fence(fence)
}

// release releases the lock. The parameter next is the owner that must have the lock after
// that, or "" if it must be free.
func (c *lineClient) release(next string) {
	c.t.Helper()
	c.send("UNLOCK\n")
	c.want("owner "+next, "locked 0", "", "")
}

// end closes the connection. It fails the test if the node has sent anything more, such as a
// second grant.
func (c *lineClient) end() {
	c.t.Helper()
	c.send("EOF\n")
	if err := c.conn.SetReadDeadline(time.Now().Add(simTimeout)); err != nil {
		c.t.Fatal(err)
	}
	if rest, err := io.ReadAll(c.in); err != nil || len(rest) != 0 {
		c.t.Errorf("%s at %s: got %q, %v at the end; want nothing", c.owner, c.node, rest, err)
	}
	if err := c.conn.Close(); err != nil {
		c.t.Errorf("%s: close: %v", c.owner, err)
	}
}

// tableOf reads the lock table of a cluster, for transcripts.
type tableOf struct {
	t testing.TB
	n *Node
}

func (o tableOf) read() schema.Table {
	table, err := o.n.Table(o.t.Context(), false)
	must(o.t, err)
	return table
}

func (o tableOf) Holder(lock string) string {
	for _, h := range o.read().Holds {
		for _, name := range h.Locks {
			if name == lock {
				return h.Owner
			}
		}
	}
	return ""
}

func (o tableOf) QueueLen(lock string) (n int) {
	for _, w := range o.read().Waits {
		for _, name := range w.Request.Locks {
			if name == lock {
				n++
			}
		}
	}
	return n
}

// TestTranscriptsWorkAcrossNodes plays transcripts on a real cluster. The clients are connected
// to different nodes, and must get the same answers as on one node. Transcripts that need the
// fake node (its clock, failures, host or version), or that contain fences, are left out.
func TestTranscriptsWorkAcrossNodes(t *testing.T) {
	testenv.Slow(t)
	f := newFarm(t, 3)
	f.leader()
	var addrs []net.Addr
	for _, n := range f.nodes {
		ln, err := clientport.Listen(t.Context(), "tcp", "127.0.0.1:0")
		must(t, err)
		addrs = append(addrs, ln.Addr())
		s := clientport.Start(nodeForSessions{n}, []net.Listener{ln}, clientport.Config{Logger: testLogger(n.Name())})
		t.Cleanup(s.Close)
	}
	for _, name := range []string{"lock", "any", "break", "hangup", "lines", "queue"} {
		t.Run(name, func(t *testing.T) {
			table := tableOf{t, f.nodes[0]}
			nodetest.Wire{Table: table, Addrs: addrs}.Play(t, nodetest.Transcript(name))
			for _, h := range table.read().Holds {
				_, err := f.nodes[0].Submit(t.Context(), schema.Break{Locks: h.Locks})
				must(t, err)
			}
		})
	}
}

// TestCancelIsAnsweredWhenItIsDone cancels some LOCKs, and lets others reach their longest
// wait. When the client has the answer, its request is in no queue, whichever node is asked.
func TestCancelIsAnsweredWhenItIsDone(t *testing.T) {
	testenv.Slow(t)
	f := newFarm(t, 3)
	f.leader()
	addrs := f.clientPorts()
	if res := f.nodes[0].mustAcquire(t, schema.Acquire{Owner: "amy", Locks: []string{"a"}}, func(schema.Event) {}); res.Code != schema.Granted {
		t.Fatalf("got %+v, want granted", res)
	}
	for i := range 24 {
		conn, err := net.Dial("tcp", addrs[i%3])
		must(t, err)
		defer conn.Close()
		in := bufio.NewReader(conn)
		until := func(want string) {
			t.Helper()
			must(t, conn.SetDeadline(time.Now().Add(20*time.Second)))
			for line := ""; !strings.HasPrefix(line, want); {
				line, err = in.ReadString('\n')
				must(t, err)
			}
		}
		if i%2 == 0 {
			_, err = io.WriteString(conn, "proto 2\nuser bob\nlocks a\nblock 1\nLOCK\n\n")
			must(t, err)
			until("print_waiting")
			_, err = io.WriteString(conn, "CANCEL\n\n")
			must(t, err)
			until("error cancelled")
		} else {
			// Each try has a different longest wait. In some tries the wait ends before the
			// leader has answered that the request is in the queue, and in others after that.
			_, err = fmt.Fprintf(conn, "proto 2\nuser bob\nlocks a\nblock 1\nwait 0.0%02d\nLOCK\n\n", i)
			must(t, err)
			until("error timeout")
		}
		for _, n := range f.nodes {
			if q := (tableOf{t, n}).QueueLen("a"); q != 0 {
				t.Fatalf("try %d: %s has %d requests in the queue, want none", i, n.Name(), q)
			}
		}
	}
}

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

	"github.com/lockerd/lockerd/fsm/schema"
)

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

package clientport

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/pipenet"
)

// queue is a server at which X holds the lock a. In it, first and second wait, and the server has closed the
// connection of first.
type queue struct {
	t    *testing.T
	node *nodetest.Node
	net  *pipenet.Net
}

func afterClosing(t *testing.T, f func(queue)) {
	synctest.Test(t, func(t *testing.T) {
		q := queue{t, nodetest.New(t), pipenet.New()}
		q.node.LockAs(t, "X", "a")
		ln, err := q.net.Listen("server:1")
		nodetest.Must(t, err)
		s := Start(q.node, []net.Listener{ln}, Config{Logger: hclog.NewNullLogger()})
		defer s.Close()
		q.ask("first", 1, 1)
		s.mu.Lock()
		for ss := range s.sessions {
			ss.conn.Close()
		}
		s.mu.Unlock()
		q.ask("second", 2, 1)
		f(q)
	})
}

func (q queue) ask(user string, id, turn int) {
	c, err := q.net.Dial(q.t.Context(), user+":1", "server:1")
	nodetest.Must(q.t, err)
	fmt.Fprintf(c, "proto 2\nuser %s\nlocks a\nblock 1\nrequest %032x %d\nLOCK\n", user, id, turn)
	go func() {
		for lines := bufio.NewScanner(c); lines.Scan(); {
			if strings.HasPrefix(lines.Text(), "error") && !strings.Contains(lines.Text(), "stopping") {
				q.t.Errorf("%s got %q", user, lines.Text())
			}
		}
	}()
	synctest.Wait()
}

func (q queue) release() { q.node.Apply(schema.Release{Owner: "X", Locks: []string{"a"}}, nil) }

func (q queue) wantHolder(after time.Duration, want string) {
	q.t.Helper()
	time.Sleep(after)
	if got := q.node.Holder("a"); got != want {
		q.t.Errorf("the holder is %q, want %q", got, want)
	}
}

func TestWaiterKeepsItsPlaceIfTheServerClosesItsConnection(t *testing.T) {
	afterClosing(t, func(q queue) {
		time.Sleep(comebackTime / 2)
		q.ask("first", 1, 2)
		time.Sleep(2 * comebackTime)
		q.release()
		q.wantHolder(time.Minute, "first")
	})
	afterClosing(t, func(q queue) {
		q.release()
		time.Sleep(maxProbe / 2)
		q.ask("first", 1, 2)
		q.wantHolder(time.Minute, "first")
	})
}

func TestWaiterThatStaysAwayBlocksNobody(t *testing.T) {
	afterClosing(t, func(q queue) {
		time.Sleep(comebackTime + time.Second)
		if n := q.node.QueueLen("a"); n != 1 {
			t.Errorf("%d requests wait, want 1", n)
		}
	})
	afterClosing(t, func(q queue) {
		q.release()
		q.wantHolder(maxProbe+time.Second, "second")
	})
}

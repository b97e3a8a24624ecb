package cluster

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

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

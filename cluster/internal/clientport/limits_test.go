package clientport

import (
	"bufio"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// A waiter that was passed over asks again. Its timeout still names the limit that the client set.
func TestStoppedWaiterKeepsItsWaitLimit(t *testing.T) {
	t.Parallel()
	n := nodetest.New(t)
	n.LockAs(t, "X", "a")
	stop := func(is bool) {
		n.Mu.Lock()
		defer n.Mu.Unlock()
		n.StoppedPIDs = map[int32]bool{41: is}
	}
	_, addr := startTestServer(t, n, "tcp", nil)
	c := nodetest.DialTest(t, addr)
	io.WriteString(c, "proto 2\nuser S\nlocks a\nblock 1\nwait 1\npid 41\nhostname h\nautounlock 1\nLOCK\n")
	lines := bufio.NewScanner(c)
	for lines.Scan() && !strings.HasPrefix(lines.Text(), "error") {
		if lines.Text() == "print_waiting X" {
			n.Apply(schema.Acquire{Owner: "N", Locks: []string{"a"}, Block: true}, nil)
			stop(true)
			n.Apply(schema.Release{Owner: "X", Locks: []string{"a"}}, nil)
			must(t, waitUntil("S is passed over", func() bool { return n.Holder("a") == "N" }))
			stop(false)
		}
	}
	if want := "error timeout not granted within 1s"; lines.Text() != want {
		t.Errorf("got %q, %v; want %q", lines.Text(), lines.Err(), want)
	}
}

// Many clients send a long line without a newline. The server refuses the lines that do not fit
// into its memory, and still serves short requests.
func TestOneMemoryLimitCoversAllConnections(t *testing.T) {
	t.Parallel()
	const surplus = 20
	s, addr := startTestServer(t, nodetest.New(t), "unix", nil)
	line := []byte(strings.Repeat("x", 60_000)) // it needs a buffer of transport.MaxLine bytes
	var conns []net.Conn
	var refused atomic.Int32
	var readers sync.WaitGroup
	for range inputMemory/transport.MaxLine + surplus {
		c := nodetest.DialTest(t, addr)
		c.SetDeadline(time.Now().Add(2 * time.Minute))
		conns = append(conns, c)
		c.Write(line) // this may fail for a refused client
		readers.Go(func() {
			if b, _ := io.ReadAll(c); strings.Contains(string(b), "error too_many") {
				refused.Add(1)
			}
		})
	}
	must(t, waitUntil("the surplus clients are refused", func() bool { return refused.Load() >= surplus }))
	mustServe(t, addr)
	for _, c := range conns {
		c.Close()
	}
	readers.Wait()
	must(t, waitUntil("all sessions have ended", func() bool { return s.clients() == 0 }))
	if !s.cfg.memory.Reserve(inputMemory) {
		t.Error("the sessions have ended, but some of their memory is still reserved")
	}
}

func TestLongUserTextIsCutInTheLog(t *testing.T) {
	t.Parallel()
	out, err := os.Create(filepath.Join(t.TempDir(), "log"))
	must(t, err)
	defer out.Close()
	long := strings.Repeat("x", 1000)
	n := nodetest.New(t)
	n.LockAs(t, long, long)
	_, addr := startTestServer(t, n, "tcp", func(cfg *Config) { cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: out}) })
	talk(t, addr, "user "+long+"\nlocks "+long+"\nRESTART\nBREAK_LOCK\nEOF\n")
	log, err := os.ReadFile(out.Name())
	must(t, err)
	if s := string(log); !strings.Contains(s, "RESTART ignored") || !strings.Contains(s, "locks broken") || strings.Contains(s, long[:200]) {
		t.Errorf("logged %s\nwant a line for each request, with only excerpts of the names", s)
	}
}

package clientport

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// clientRequests is what the clients send, in turn: nothing, half a request, and a LOCK that
// has to wait.
var clientRequests = [...]string{"", "user slow\nloc", "user W%d\nlocks a\nblock 1\nLOCK\n"}

// TestManyClientsProcess opens the connections for TestTenThousandClientsCostLittleMemory. It
// runs in a process of its own, because of the limit on open files. In a normal test run, without
// the variable LOCKERD_TEST_CROWD, it does nothing.
func TestManyClientsProcess(t *testing.T) {
	addr := os.Getenv("LOCKERD_TEST_CROWD")
	if addr == "" {
		return
	}
	var size int
	fmt.Sscan(os.Getenv("LOCKERD_TEST_CROWD_SIZE"), &size)
	conns := make([]net.Conn, size)
	for i := range conns {
		c, err := net.DialTimeout("tcp", addr, 10*time.Second)
		if err != nil {
			t.Fatal(i, err)
		}
		defer c.Close()
		conns[i] = c
		request := clientRequests[i%len(clientRequests)]
		if i%len(clientRequests) == 2 {
			request = fmt.Sprintf(request, i)
		}
		io.WriteString(c, request)
	}
	fmt.Println("all connected")
	io.Copy(io.Discard, os.Stdin)
}

// TestTenThousandClientsCostLittleMemory opens ten thousand connections. Each costs at most 16
// KiB of memory, and another client is still served within a second. When they all end at once,
// nothing is left of them.
func TestTenThousandClientsCostLittleMemory(t *testing.T) {
	testenv.Slow(t)
	size := 10_000
	var r syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &r); err == nil && r.Cur < 2*uint64(size) {
		size = int(r.Cur) / 2
		t.Logf("the limit on open files allows only %d connections", size)
	}
	n := nodetest.New(t)
	n.LockAs(t, "X", "a")
	s, addr := startTestServer(t, n, "tcp", nil)
	before := memory()

	clients := exec.Command(os.Args[0], "-test.run=^TestManyClientsProcess$", "-test.count=1")
	clients.Env = append(os.Environ(), "LOCKERD_TEST_CROWD="+addr.String(), fmt.Sprint("LOCKERD_TEST_CROWD_SIZE=", size))
	stdin, err := clients.StdinPipe()
	must(t, err)
	stdout, err := clients.StdoutPipe()
	must(t, err)
	must(t, clients.Start())
	defer clients.Wait()
	defer stdin.Close()
	if line, err := bufio.NewReader(stdout).ReadString('\n'); line != "all connected\n" {
		t.Fatalf("the process of the clients: got %q, %v; want all connected", line, err)
	}
	must(t, waitUntil("all clients are served", func() bool { return s.clients() == size && n.QueueLen("a") == size/3 }))

	begin := time.Now()
	mustServe(t, addr)
	if d := time.Since(begin); d > time.Second {
		t.Errorf("another client was served after %v, want at most 1 s", d)
	}
	each := (memory() - before) / size
	t.Logf("%d bytes for each connection", each)
	if each > 16<<10 {
		t.Errorf("got %d bytes for each connection, want at most %d", each, 16<<10)
	}
	must(t, clients.Process.Kill())
	must(t, waitUntil("all sessions have ended", func() bool { return s.clients() == 0 && n.QueueLen("a") == 0 }))
}

// memory returns the size of the heap and the stacks, in bytes.
func memory() int {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc + m.StackInuse)
}

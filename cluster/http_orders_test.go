package cluster

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/adminhttp"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/cluster/internal/orders"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// This file has the tests of an administrator's requests to the HTTP port of real nodes.

// orderFarm is a real server and a real agent. Each has a fake executor, and serves HTTP on a
// TCP port and on the admin socket.
type orderFarm struct {
	t     *testing.T
	nodes map[string]*Node
	execs map[string]*fakeExecutor
	paths map[string]string // paths of the admin sockets, by node
	urls  map[string]string // URLs of the TCP ports, by node
	log   logBuffer         // the log of the HTTP servers, and the refusals that n1 logs
}

// logBuffer collects log lines.
type logBuffer struct {
	mu sync.Mutex
	b  strings.Builder
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

// take returns what was logged since the last call.
func (l *logBuffer) take() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer l.b.Reset()
	return l.b.String()
}

func newOrderFarm(t *testing.T) *orderFarm {
	t.Helper()
	s := &orderFarm{
		t: t, nodes: make(map[string]*Node), execs: make(map[string]*fakeExecutor),
		paths: make(map[string]string), urls: make(map[string]string),
	}
	dir := t.TempDir()
	f := newFarm(t, 1, func(cfg *Config) {
		cfg.Executor = s.exec(cfg.Name)
		// The node, not its HTTP server, logs refused callers. Collect only those lines.
		cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: &s.log, Exclude: func(_ hclog.Level, msg string, _ ...any) bool { return msg != "refused" }})
	})
	server := f.nodes[0]
	f.leader()
	agent, err := Open(t.Context(), Config{
		Name: "agent", Version: "test", Agent: true, Servers: []Server{{ID: server.self.id, Addr: server.self.addr}},
		PidstatPort: -1, Logger: testLogger("agent"), Executor: s.exec("agent"),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := agent.Close(context.Background()); err != nil {
			t.Error(err)
		}
	})
	for _, n := range []*Node{server, agent} {
		s.nodes[n.Name()] = n
		s.serve(n, filepath.Join(dir, n.Name()), func(*http.Server) {})
	}
	if err := waitUntil("both nodes to be connected", func() bool {
		return len(s.nodes["n1"].connectedNames()) == 2
	}); err != nil {
		t.Fatal(err)
	}
	return s
}

// connectedNames returns the names of the nodes that the table has as connected.
func (n *Node) connectedNames() (names []string) {
	n.server.replica.View(func(m *fsm.View) {
		for _, node := range m.Nodes() {
			if !node.Away {
				names = append(names, node.Name)
			}
		}
	})
	return names
}

func (s *orderFarm) exec(name string) *fakeExecutor {
	s.execs[name] = newFakeExecutor(name)
	return s.execs[name]
}

func (s *orderFarm) serve(n *Node, path string, configure func(*http.Server)) {
	s.t.Helper()
	h := httptest.NewUnstartedServer(nil)
	h.Config = NewHTTPServer(n, hclog.New(&hclog.LoggerOptions{Output: &s.log}))
	configure(h.Config)
	h.Start()
	s.t.Cleanup(h.Close)
	ln, err := adminhttp.Listen(path)
	if err != nil {
		s.t.Fatal(err)
	}
	go func() { _ = h.Config.Serve(ln) }()
	s.paths[n.Name()], s.urls[n.Name()] = path, h.URL
	// The HTTP server can name the admin socket in a refusal only after it has begun to serve
	// this socket. An answer over the socket shows that the server has begun.
	resp, err := s.admin(n.Name()).Get("http://lockerd/healthz")
	if err != nil {
		s.t.Fatal(err)
	}
	_ = resp.Body.Close()
}

// admin returns an HTTP client for the admin socket of a node.
func (s *orderFarm) admin(name string) *http.Client {
	return &http.Client{Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "unix", s.paths[name])
		},
		DisableKeepAlives: true,
	}}
}

// post sends a request to a node's admin socket. The caller closes the body of the response.
func (s *orderFarm) post(ctx context.Context, name, path, body string) *http.Response {
	s.t.Helper()
	r, err := http.NewRequestWithContext(ctx, "POST", "http://lockerd"+path, strings.NewReader(body))
	if err != nil {
		s.t.Fatal(err)
	}
	r.Header.Set("Content-Type", "application/json")
	resp, err := s.admin(name).Do(r)
	if err != nil {
		s.t.Fatal(err)
	}
	return resp
}

// order opens an order. It returns a function that returns the next record of the order, and
// io.EOF after the last one.
func (s *orderFarm) order(ctx context.Context, name, body string) func() (api.OrderInfo, error) {
	s.t.Helper()
	resp := s.post(ctx, name, "/v1/orders", body)
	s.t.Cleanup(func() { resp.Body.Close() })
	if resp.StatusCode != 200 {
		b, _ := io.ReadAll(resp.Body)
		s.t.Fatalf("open an order: got %d %s, want 200", resp.StatusCode, b)
	}
	lines := bufio.NewReader(resp.Body)
	return func() (o api.OrderInfo, err error) {
		for {
			b, err := lines.ReadBytes('\n')
			if err != nil {
				return o, err
			}
			if len(b) > 1 {
				err := json.Unmarshal(b, &o)
				return o, err
			}
		}
	}
}

// awaitState reads records until one has the given state.
func awaitState(t *testing.T, next func() (api.OrderInfo, error), state string) api.OrderInfo {
	t.Helper()
	for {
		o, err := next()
		if err != nil {
			t.Fatalf("the records end before state %s: %v", state, err)
		}
		if o.State == state {
			return o
		}
	}
}

func TestHTTPFreezeAndThaw(t *testing.T) {
	s := newOrderFarm(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for _, via := range []string{"n1", "agent"} {
		// A detached order stays open after its stream has ended.
		next := s.order(ctx, via, `{"action":"freeze","spec":{"pids":[1]},"all":true}`)
		o := awaitState(t, next, "frozen")
		if _, err := next(); err != io.EOF {
			t.Errorf("after the last record: got %v, want EOF", err)
		}
		if o.By == "" || !strings.Contains(o.By, "@") || string(o.Spec) != `{"pids":[1]}` || len(o.Nodes) != 2 || o.Nodes[0].Text != "3 processes" {
			t.Errorf("got order %+v, want both nodes frozen", o)
		}
		if !s.execs["n1"].isFrozen() || !s.execs["agent"].isFrozen() {
			t.Error("not all nodes are frozen")
		}
		// Reading needs no admin rights.
		if code, body := nodetest.Get(t, s.urls[via]+"/v1/orders"); code != 200 || !strings.Contains(body, `"state":"frozen"`) {
			t.Errorf("list the orders: got %d %s, want 200 and a frozen one", code, body)
		}
		resp := s.post(ctx, via, "/v1/orders/thaw", `{"all":true}`)
		b, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != 200 || !strings.Contains(string(b), `"state":"closed","reason":"thawed"`) {
			t.Errorf("thaw: got %d %s, want 200 and a closed order", resp.StatusCode, b)
		}
		if s.execs["n1"].isFrozen() || s.execs["agent"].isFrozen() {
			t.Error("not all nodes are thawed")
		}
	}
	if code, body := nodetest.Get(t, s.urls["n1"]+"/metrics"); code != 200 || !strings.Contains(body, `lockerd_orders_ended_total{reason="thawed"} 2`) ||
		!strings.Contains(body, "lockerd_orders 0\n") {
		t.Errorf("got %d %.300s, want 200, 2 thawed orders and no open one", code, body)
	}
}

// TestHTTPOrderEndsWithItsConnection hangs up the connection of an attached order, and of a
// detached order that is not frozen yet. Both end. It also thaws an order whose connection
// stays open. All this is done through a server and through an agent.
func TestHTTPOrderEndsWithItsConnection(t *testing.T) {
	s := newOrderFarm(t)
	events := nodetest.Watch(t, s.urls["n1"]+"/v1/events")
	for _, via := range []string{"n1", "agent"} {
		for _, tc := range []struct {
			state    string
			attached bool
		}{{"preparing", true}, {"frozen", true}, {"preparing", false}} {
			state, release := tc.state, func() {}
			if state == "preparing" {
				release = s.execs["agent"].block("prepare")
			}
			ctx, hangUp := context.WithCancel(t.Context())
			awaitState(t, s.order(ctx, via, fmt.Sprintf(`{"action":"freeze","nodes":["agent"],"attached":%v,"timeout_ms":-1}`, tc.attached)), state)
			hangUp()
			line := events()
			for !strings.Contains(line, "order-closed") {
				line = events()
			}
			if !strings.Contains(line, `"nodes":["agent"]`) || !strings.Contains(line, `"reason":"requester","reason_text":"the client that had asked for it has gone"`) {
				t.Errorf("by %s, hung up while %s: got event %s, want reason requester", via, state, line)
			}
			release()
		}
		next := s.order(t.Context(), via, `{"action":"freeze","nodes":["n1"],"attached":true}`)
		o := awaitState(t, next, "frozen")
		if _, err := s.nodes["agent"].Thaw(t.Context(), api.ThawRequest{ID: o.ID}, "ann"); err != nil {
			t.Fatal(err)
		}
		if o := awaitState(t, next, "closed"); o.ReasonText != "thawed by ann" {
			t.Errorf("got %+v, want thawed by ann", o)
		}
		if _, err := next(); err != io.EOF {
			t.Errorf("after the last record: got %v, want EOF", err)
		}
		for line := events(); !strings.Contains(line, "order-closed"); {
			line = events()
		}
	}
}

// TestHTTPOrderOutlastsServerTimeouts keeps an attached order open for longer than the HTTP
// server's timeouts.
func TestHTTPOrderOutlastsServerTimeouts(t *testing.T) {
	testenv.Slow(t)
	s := newOrderFarm(t)
	const short = time.Second
	s.serve(s.nodes["n1"], filepath.Join(t.TempDir(), "short"), func(h *http.Server) {
		h.ReadTimeout, h.WriteTimeout = short, short
	})
	next := s.order(t.Context(), "n1", `{"action":"freeze","nodes":["n1"],"attached":true}`)
	o := awaitState(t, next, "frozen")
	time.Sleep(2 * short) // until the timeouts have passed
	if _, err := s.nodes["n1"].Thaw(t.Context(), api.ThawRequest{ID: o.ID}, "ann"); err != nil {
		t.Fatal(err)
	}
	if o := awaitState(t, next, "closed"); o.Reason != "thawed" {
		t.Errorf("got %+v, want thawed", o)
	}
}

// TestHTTPRefusesBadOrders sends orders that are refused: from users without admin rights, with
// impossible contents, and with bad JSON.
func TestHTTPRefusesBadOrders(t *testing.T) {
	s := newOrderFarm(t)
	const good = `{"action":"freeze","nodes":["n1"]}`
	for _, path := range []string{"/v1/orders", "/v1/orders/thaw"} {
		if code, body := nodetest.Post(t, s.urls["n1"]+path, good); code != 403 || !strings.Contains(body, "run lockctl as root on host ") || !strings.Contains(body, "(admin socket "+s.paths["n1"]+")") {
			t.Errorf("%s over TCP: got %d %s, want 403 and the admin socket", path, code, body)
		}
		wantLine(t, s.log.take(), `\[WARN\] +refused: what="POST `+path+`" .* from=127\.0\.0\.1:\d+ reason=permission why="only administrators can do this: `)
	}
	for _, c := range []struct {
		path, body string
		code       int
		want       string
	}{
		{"/v1/orders", `{"action":"freeze","nodes":["n9"]}`, 409, `node \"n9\" is not in the cluster`},
		{"/v1/orders", `{"action":"freeze","nodes":["n1"],"all":true}`, 409, "needs either a list of nodes, or all nodes"},
		{"/v1/orders", `{"action":"freeze","nodes":["n1"],"fence":7}`, 409, "the hold with fence 7 is over"},
		{"/v1/orders", `{"action":"freeze","node":"n1"}`, 400, "node"},
		{"/v1/orders", `{"action":"freeze","nodes":["n1"],"timeout_ms":99999999999999}`, 409, "at most 365 days"},
		{"/v1/orders", `{"action":"freeze","nodes":["n1"],"timeout_ms":9223372036854775807}`, 409, "at most 365 days"},
		{"/v1/orders", `{"action":"freeze","nodes":["n1"],"timeout_ms":9223372036854775808}`, 400, "timeout_ms"},
		{"/v1/orders", `{"action":"freeze","nodes":["n1"],"within_ms":99999999999999}`, 409, "at most 365 days"},
		{"/v1/orders", ``, 400, "read the request"},
		{"/v1/orders/thaw", `{}`, 400, "to choose the orders"},
		{"/v1/orders/thaw", `{"id":1,"all":true}`, 400, "to choose the orders"},
		{"/v1/orders/thaw", `{"id":9}`, 409, "no order 9"},
		{"/v1/orders/thaw", `{"all":true}`, 200, `{"orders":[]}`},
	} {
		resp := s.post(t.Context(), "n1", c.path, c.body)
		b, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != c.code || !strings.Contains(string(b), c.want) {
			t.Errorf("%s %s: %d %s, want %d with %s", c.path, c.body, resp.StatusCode, b, c.code, c.want)
		}
		switch said := s.log.take(); {
		case c.code == 409:
			wantLine(t, said, `\[WARN\] +(order|thaw) refused: .*by=\S+@\S+ .*reason="`)
		case strings.Contains(said, "refused"):
			t.Errorf("%s %s: got log %q, want no refusal", c.path, c.body, said)
		}
	}
	bare := httptest.NewUnstartedServer(nil)
	bare.Config = NewHTTPServer(s.nodes["n1"], hclog.NewNullLogger())
	bare.Start()
	defer bare.Close()
	if code, body := nodetest.Post(t, bare.URL+"/v1/orders", good); code != 403 || !strings.Contains(body, "this node has no admin socket") {
		t.Errorf("without an admin socket: got %d %s, want 403", code, body)
	}
	wantLine(t, s.log.take(), `refused: .*this node has no admin socket`)
	if code, body := nodetest.Get(t, s.urls["n1"]+"/v1/orders?all=1"); code != 200 || body != `{"orders":[]}`+"\n" {
		t.Errorf("got %d %s, want no orders", code, body)
	}
	if os.Getuid() != 0 || testing.Short() {
		t.Log("connections of another user are not tested: that needs root, and the full tier")
		return
	}
	// Set wrong modes, so that another user can reach the socket. The node must still refuse
	// that user's order.
	for dir := filepath.Dir(s.paths["n1"]); dir != filepath.Clean(os.TempDir()) && len(dir) > 1; dir = filepath.Dir(dir) {
		if err := os.Chmod(dir, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Chmod(s.paths["n1"], 0o666); err != nil {
		t.Fatal(err)
	}
	conn, err := dialAs(s.paths["n1"], 65534)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_, err = io.WriteString(conn, "POST /v1/orders HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: 34\r\n\r\n"+good)
	b, err2 := io.ReadAll(conn)
	if err != nil || err2 != nil || !strings.Contains(string(b), " 403 ") {
		t.Errorf("another user: got %s, %v, %v; want 403", b, err, err2)
	}
	wantLine(t, s.log.take(), `\[WARN\] +refused: what="POST /v1/orders" who="\S+ \(role none, uid 65534\)" .* why="only administrators can do this: `)
}

// wantLine checks that exactly one line was logged, and that it matches the pattern.
func wantLine(t *testing.T, log, pattern string) {
	t.Helper()
	if strings.Count(log, "\n") != 1 || !regexp.MustCompile(pattern).MatchString(log) {
		t.Errorf("got log %q, want one line like %s", log, pattern)
	}
}

// TestHTTPShowsOrderDeadlines opens one order with a deadline and one without, and reads both.
// A server and an agent must report the same.
func TestHTTPShowsOrderDeadlines(t *testing.T) {
	s := newOrderFarm(t)
	for _, via := range []string{"n1", "agent"} {
		first := awaitState(t, s.order(t.Context(), via, `{"action":"freeze","nodes":["n1"],"timeout_ms":50000}`), "frozen")
		second := awaitState(t, s.order(t.Context(), via, `{"action":"freeze","nodes":["agent"],"timeout_ms":-1}`), "frozen")
		list, err := s.nodes[via].Orders(t.Context(), false)
		if err != nil || len(list) != 2 {
			t.Fatalf("got orders %+v, %v; want 2", list, err)
		}
		for i, o := range []api.OrderInfo{first, list[0]} {
			if o.TimeoutMS != 50_000 || o.LeftMS == nil || *o.LeftMS == 0 || *o.LeftMS > 50_001 || o.DeadlineMS <= o.OpenedMS+50_000-1 || o.DeadlineMS > o.FrozenMS+50_001 {
				t.Errorf("by %s, record %d: got %+v, want a deadline in 50 s", via, i, o)
			}
		}
		for i, o := range []api.OrderInfo{second, list[1]} {
			if o.TimeoutMS != -1 || o.LeftMS != nil || o.DeadlineMS != 0 {
				t.Errorf("by %s, record %d: got %+v, want no deadline", via, i, o)
			}
		}
		if b := string(peerwire.MustJSON(second)); !strings.Contains(b, `"timeout_ms":-1`) || strings.Contains(b, "left_ms") {
			t.Errorf("got %s, want timeout_ms -1 and no left_ms", b)
		}
		ended, err := s.nodes[via].Thaw(t.Context(), api.ThawRequest{All: true}, "ann")
		if err != nil || len(ended) != 2 || ended[0].LeftMS != nil || ended[0].TimeoutMS != 50_000 {
			t.Errorf("thaw: got %+v, %v; want 2 orders, the first with timeout_ms 50000 and without left_ms", ended, err)
		}
	}
}

// dialAs connects to a UNIX socket as another user. The kernel notes the effective user of the
// connecting thread. The thread then becomes root again. If it ended instead, Pdeathsig would kill the
// processes that it has started for other tests.
func dialAs(path string, uid int) (net.Conn, error) {
	const unchanged = ^uintptr(0)
	runtime.LockOSThread()
	_, _, errno := syscall.RawSyscall(syscall.SYS_SETRESUID, unchanged, uintptr(uid), unchanged)
	if errno != 0 {
		runtime.UnlockOSThread()
		return nil, errno
	}
	conn, err := net.Dial("unix", path)
	_, _, errno = syscall.RawSyscall(syscall.SYS_SETRESUID, unchanged, 0, unchanged)
	if errno != 0 {
		return nil, errno // the thread stays locked, so that no other goroutine runs as that user
	}
	runtime.UnlockOSThread()
	return conn, err
}

// FuzzOrderRequest decodes requests to open orders. An accepted request must be valid for the
// table.
func FuzzOrderRequest(f *testing.F) {
	f.Add([]byte(`{"action":"freeze","spec":{"pids":[1]},"nodes":["n1"],"timeout_ms":-1,"attached":true}`))
	f.Add([]byte(`{"action":"freeze","all":true,"fence":3,"release_lock":true}`))
	f.Fuzz(func(t *testing.T, body []byte) {
		var req api.OrderRequest
		if json.Unmarshal(body, &req) != nil {
			return
		}
		c, err := orders.OpenCommand(req, "root@h")
		var no adminhttp.Refusal
		if err != nil && !errors.As(err, &no) {
			t.Fatalf("got error %v, want a refusal", err)
		}
		if err == nil && schema.Validate(c) != nil {
			t.Fatalf("accepted %+v, which the table refuses", c)
		}
	})
}

// postAndCloseWrite asks as nc -N does.
func postAndCloseWrite(t *testing.T, socket, path string, body []byte) (code int, answer []byte) {
	c, err := net.Dial("unix", socket)
	nodetest.Must(t, err)
	defer c.Close()
	fmt.Fprintf(c, "POST %s HTTP/1.0\r\nHost: lockerd\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s", path, len(body), body)
	_ = c.(*net.UnixConn).CloseWrite() // if it fails, the server has answered already
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	nodetest.Must(t, err)
	defer resp.Body.Close()
	answer, err = io.ReadAll(resp.Body)
	nodetest.Must(t, err)
	return resp.StatusCode, answer
}

// The requests are the examples of the API's description, so a new route is tried too.
func TestHalfClosedPostGetsAWholeAnswerOrAnError(t *testing.T) {
	var spec struct {
		Paths map[string]struct {
			Post *struct {
				RequestBody struct {
					Content map[string]struct{ Example json.RawMessage }
				}
			}
		}
	}
	text, err := os.ReadFile("../docs/openapi.json")
	nodetest.Must(t, err)
	nodetest.Must(t, json.Unmarshal(text, &spec))
	if len(spec.Paths) == 0 {
		t.Fatal("the description of the API has no paths")
	}
	s := newOrderFarm(t)
	for _, socket := range s.paths {
		for path, route := range spec.Paths {
			if route.Post == nil {
				continue
			}
			code, answer := postAndCloseWrite(t, socket, path, route.Post.RequestBody.Content["application/json"].Example)
			lines := bytes.Split(bytes.TrimSpace(answer), []byte("\n"))
			var last struct{ Error, State string }
			err := json.Unmarshal(lines[len(lines)-1], &last)
			cutShort := path == "/v1/orders" && last.State != "frozen" && last.State != "closed"
			whole := code == http.StatusOK && !cutShort
			if err != nil || !whole && last.Error == "" {
				t.Errorf("%s: got %d %q, want a whole answer or an error", path, code, answer)
			}
		}
	}
}

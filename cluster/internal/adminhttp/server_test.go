package adminhttp

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/backup"
	"github.com/lockerd/lockerd/cluster/internal/console"
	"github.com/lockerd/lockerd/cluster/internal/feed"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/cluster/internal/ledger"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/share"
	"github.com/lockerd/lockerd/transport"
)

// adminFake is a fake node with the additional methods that the HTTP port needs.
type adminFake struct {
	*nodetest.Node
	events  *feed.Feed
	isAgent atomic.Bool
}

func (n *adminFake) Report(context.Context, bool) (api.Status, error) {
	c := n.Counts()
	s := api.Status{
		Name: "n1", ID: "id1", Role: "follower", Version: "2.0", Started: n.Started(), Term: 7, Ready: true,
		Leader: "n2", LeaderID: "id2", LeaderAddr: "192.0.2.2:1753",
		Servers: []api.ServerStatus{{Name: "n1", ID: "id1", Reachable: true}, {Name: "<n2>", ID: "id2"}},
	}
	if n.isAgent.Load() {
		s.Role = "agent"
	} else {
		s.Counts = &api.TableCounts{Locks: c.Locks, Holds: c.Holds, Waits: c.Waits, Fence: uint64(c.Fence), Ticket: uint64(c.QueueNumber)}
	}
	if err := n.Failure(); err != nil {
		s.Ready, s.Reason, s.LeaderID = false, err.Error(), ""
	}
	return s, nil
}

func (n *adminFake) Members(context.Context) ([]api.Member, error) {
	return []api.Member{{Name: "n1", ID: "id1", Kind: "server", Voter: true}, {Name: "farm7", ID: "id9", Kind: "agent"}}, nil
}

func (n *adminFake) Subscribe(buffer int) (<-chan schema.Event, func()) {
	return n.events.Subscribe(buffer)
}

func (n *adminFake) Transfer(_ context.Context, to string) (string, error) {
	if to == "n9" {
		return "", Refusal("n9 is not connected")
	}
	return cmp.Or(to, "n2"), n.Failure()
}

func (n *adminFake) Remove(_ context.Context, node string, force bool) (api.RemovedServer, error) {
	if node == "n1" && !force {
		return api.RemovedServer{}, Refusal("n1 is needed")
	}
	return api.RemovedServer{ID: "id2", Name: node, Addr: "192.0.2.2:1753"}, n.Failure()
}

func (n *adminFake) Ready(context.Context) error { return n.Failure() }

// fakeWeb serves a fake node over HTTP. There alice holds the lock a, and bob and eve wait for
// it. dan holds the lock d.
func fakeWeb(t *testing.T) (*adminFake, *httptest.Server) {
	t.Helper()
	n := &adminFake{Node: nodetest.New(t), events: feed.New()}
	for _, user := range []string{"alice", "bob", "eve"} {
		n.Apply(schema.Acquire{Owner: user, Locks: []string{"a"}, Block: true, Process: schema.Process{Host: "h", PID: 4}}, nil)
	}
	n.Apply(schema.Acquire{Owner: "dan", Locks: []string{"d"}}, nil)
	s := httptest.NewUnstartedServer(nil)
	s.Config = New(n, nil, hclog.NewNullLogger(), "lock.example")
	s.Start()
	t.Cleanup(s.Close)
	return n, s
}

func TestHTTPHealth(t *testing.T) {
	n, s := fakeWeb(t)
	for _, c := range []struct {
		fail error
		path string
		code int
		body string
	}{
		{nil, "/healthz", 200, "ok\n"},
		{nil, "/readyz", 200, "ready\n"},
		{nodetest.ErrFake, "/healthz", 200, "ok\n"},
		{nodetest.ErrFake, "/readyz", 503, nodetest.ErrFake.Error() + "\n"},
	} {
		n.SetFailure(c.fail)
		if code, body := nodetest.Get(t, s.URL+c.path); code != c.code || body != c.body {
			t.Errorf("%s with error %v: %d %q, want %d %q", c.path, c.fail, code, body, c.code, c.body)
		}
	}
}

func TestHTTPReads(t *testing.T) {
	n, s := fakeWeb(t)
	_, body := nodetest.Get(t, s.URL+"/v1/locks")
	var all struct {
		Holds   []api.Hold   `json:"holds"`
		Waiters []api.Waiter `json:"waiters"`
	}
	if err := json.Unmarshal([]byte(body), &all); err != nil {
		t.Fatalf("%v in %s", err, body)
	}
	if len(all.Holds) != 2 || all.Holds[0].Owner != "alice" || all.Holds[0].Waiters != 2 || all.Holds[0].PID != 4 {
		t.Errorf("got holds %+v, want alice with 2 waiters, and dan", all.Holds)
	}
	if len(all.Waiters) != 2 || all.Waiters[1].Owner != "eve" || all.Waiters[1].Place != 2 {
		t.Errorf("got waiters %+v, want bob, and eve at place 2", all.Waiters)
	}
	if _, body := nodetest.Get(t, s.URL+"/v1/locks?lock=d&stale=1"); strings.Contains(body, "alice") || !strings.Contains(body, "dan") {
		t.Errorf("lock=d: got %s, want only the hold of dan", body)
	}
	if _, body := nodetest.Get(t, s.URL+"/v1/locks?host=h"); !strings.Contains(body, "alice") || !strings.Contains(body, "eve") || strings.Contains(body, "dan") {
		t.Errorf("host=h: got %s, want all but the hold of dan", body)
	}
	for _, query := range []string{"stale=perhaps", "host=h&lock=a", "host=h&stale=1", "host=" + strings.Repeat("h", schema.MaxHost+1)} {
		if code, _ := nodetest.Get(t, s.URL+"/v1/locks?"+query); code != 400 {
			t.Errorf("%s: got %d, want 400", query, code)
		}
	}
	if _, body := nodetest.Get(t, s.URL+"/v1/status"); !strings.Contains(body, `"term":7`) || !strings.Contains(body, `"holds":2`) {
		t.Errorf("status: got %s, want term 7 and 2 holds", body)
	}
	if _, body := nodetest.Get(t, s.URL+"/v1/members"); !strings.Contains(body, `"farm7"`) {
		t.Errorf("members: got %s, want farm7", body)
	}
	if code, _ := nodetest.Get(t, s.URL+"/v1/nothing"); code != 404 {
		t.Errorf("an unknown path: got %d, want 404", code)
	}
	n.SetFailure(nodetest.ErrFake)
	if code, body := nodetest.Get(t, s.URL+"/v1/locks"); code != 503 || !strings.Contains(body, nodetest.ErrFake.Error()) {
		t.Errorf("locks without a leader: got %d %s, want 503", code, body)
	}
}

func TestHTTPPage(t *testing.T) {
	n, s := fakeWeb(t)
	code, body := nodetest.Get(t, s.URL+"/")
	if code != 200 {
		t.Fatalf("got %d %s, want 200", code, body)
	}
	for _, want := range []string{"n1: follower", "alice", "n2 (192.0.2.2:1753)", "&lt;n2&gt;"} {
		if !strings.Contains(body, want) {
			t.Errorf("the page does not show %q", want)
		}
	}
	n.isAgent.Store(true)
	if code, body := nodetest.Get(t, s.URL+"/"); code != 200 || !strings.Contains(body, "is an agent") {
		t.Errorf("an agent's page: got %d %s, want 200 and a note that it is an agent", code, body)
	}
}

func TestHTTPMetrics(t *testing.T) {
	n, s := fakeWeb(t)
	_, body := nodetest.Get(t, s.URL+"/metrics")
	for _, want := range []string{
		"lockerd_holds 2\n", "lockerd_waits 2\n", "lockerd_grants_total 2\n", "lockerd_raft_term 7\n", "lockerd_ready 1\n",
		"lockerd_servers 2\n", "lockerd_servers_reachable 1\n", `lockerd_build_info{name="n1",version="2.0"} 1`,
		"go_goroutines ", "process_open_fds ",
	} {
		if !strings.Contains(body, want) {
			t.Errorf("the metrics have no %q", want)
		}
	}
	n.isAgent.Store(true)
	if _, body := nodetest.Get(t, s.URL+"/metrics"); strings.Contains(body, "lockerd_holds") || !strings.Contains(body, "lockerd_ready 1") {
		t.Errorf("an agent's metrics: got %s, want lockerd_ready and no lockerd_holds", body)
	}
}

// TestHTTPNamesInAnyEncoding uses lock names that are UTF-8, and one that is not. The API shows
// each name in a form that can be used in a query, and to break the lock.
func TestHTTPNamesInAnyEncoding(t *testing.T) {
	for _, name := range []string{"caf\xe9", "café", "caf\uefe9"} {
		n, s := fakeWeb(t)
		n.Apply(schema.Acquire{Owner: name, Locks: []string{name}}, nil)
		_, body := nodetest.Get(t, s.URL+"/v1/locks?lock="+url.QueryEscape(name))
		var all struct {
			Holds []struct{ Locks json.RawMessage }
		}
		if err := json.Unmarshal([]byte(body), &all); err != nil || len(all.Holds) != 1 {
			t.Fatalf("%q: %s, %v", name, body, err)
		}
		var shown []string
		if err := json.Unmarshal(all.Holds[0].Locks, &shown); err != nil {
			t.Fatal(err)
		}
		if _, again := nodetest.Get(t, s.URL+"/v1/locks?lock="+url.QueryEscape(shown[0])); again != body {
			t.Errorf("%q by its name in JSON: got %s, want %s", name, again, body)
		}
		r, err := http.Post(s.URL+"/v1/break?now=1", "application/json", strings.NewReader(`{"locks":`+string(all.Holds[0].Locks)+`,"by":"me"}`))
		if err != nil {
			t.Fatal(err)
		}
		r.Body.Close()
		if holder := n.Holder(name); r.StatusCode != 200 || holder != "" {
			t.Errorf("break %q: got %s, and it is held by %q; want 200 and nobody", name, r.Status, holder)
		}
	}
}

// TestHTTPRefusesForeignHostNames sends requests with different Host headers. The owner of a
// web page can make the host name of the page resolve to this node's address (DNS rebinding).
// The page must not be able to read lock data that way.
func TestHTTPRefusesForeignHostNames(t *testing.T) {
	_, s := fakeWeb(t)
	for _, c := range []struct {
		path, host, program string
		code                int
	}{
		{"/", "evil.example", "", 403},
		{"/v1/locks", "evil.example:1755", "", 403},
		{"/v1/events", "127.0.0.1.evil.example", "", 403},
		{"/v1/locks", "evil.example", "lockctl", 200},
		{"/healthz", "evil.example", "", 200},
		{"/readyz", "lb.example", "", 200},
		{"/metrics", "prometheus.example", "", 200},
		{"/v1/locks", "lock.example:1755", "", 200},
		{"/v1/locks", "LOCK.example.", "", 200},
		{"/v1/locks", "localhost", "", 200},
		{"/v1/locks", "lock1:1755", "", 200},
		{"/v1/locks", "lockerd-0.lockerd.prod.svc.cluster.local", "", 200},
		{"/v1/locks", "[::1]:1755", "", 200},
		{"/v1/locks", "192.0.2.7", "", 200},
	} {
		r, err := http.NewRequest("GET", s.URL+c.path, nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Host = c.host
		if c.program != "" {
			r.Header.Set(transport.ProgramHeader, c.program)
		}
		resp, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != c.code {
			t.Errorf("%s with host %s: got %s, want %d", c.path, c.host, resp.Status, c.code)
		}
	}
}

// TestHTTPHead sends HEAD requests. The response ends at once, also for streams.
func TestHTTPHead(t *testing.T) {
	_, s := fakeWeb(t)
	for _, path := range []string{"/v1/events", "/v1/locks", "/metrics", "/"} {
		r, err := http.Head(s.URL + path)
		if err != nil {
			t.Fatal(err)
		}
		r.Body.Close()
		if r.StatusCode != 200 {
			t.Errorf("HEAD %s: got %s, want 200", path, r.Status)
		}
	}
}

func TestHTTPBreak(t *testing.T) {
	const json = "application/json"
	unchanged := func(r *http.Request) {}
	set := func(pairs ...string) func(*http.Request) {
		return func(r *http.Request) {
			for i := 0; i < len(pairs); i += 2 {
				r.Header.Set(pairs[i], pairs[i+1])
			}
		}
	}
	body := `{"locks":["a"],"by":"op@host"}`
	for _, c := range []struct {
		name, kind, body string
		change           func(*http.Request)
		code             int
		want             string // part of the response
	}{
		{"plain", json, body, unchanged, 200, `{"locks":["a"],"owners":["alice"]}`},
		{"with charset", json + "; charset=utf-8", body, unchanged, 200, "alice"},
		{"nothing held", json, `{"locks":["free"],"by":"x"}`, unchanged, 200, `{"locks":[],"owners":[]}`},
		{"right fence", json, `{"locks":["a"],"by":"x","fence":1}`, unchanged, 200, "alice"},
		{"wrong fence", json, `{"locks":["a"],"by":"x","fence":99}`, unchanged, 409, "fence 99"},
		{"own page by address", json, body, func(r *http.Request) { r.Header.Set("Origin", "http://"+r.Host) }, 200, "alice"},
		{"own page by name", json, body, func(r *http.Request) {
			r.Host = "lock.example:1755"
			r.Header.Set("Origin", "http://lock.example:1755")
		}, 200, "alice"},
		{"foreign page", json, body, set("Origin", "http://evil.example"), 403, "another origin"},
		{"foreign page, new browser", json, body, set("Sec-Fetch-Site", "cross-site"), 403, "another origin"},
		{"rebound name", json, body, func(r *http.Request) { r.Host = "evil.example"; r.Header.Set("Origin", "http://evil.example") }, 403, "does not know evil.example as a name of this node"},
		{"a form", "application/x-www-form-urlencoded", "a=b", unchanged, 415, "application/json"},
		{"no type", "", body, unchanged, 415, "application/json"},
		{"unknown field", json, `{"locks":["a"],"by":"x","force":true}`, unchanged, 400, "force"},
		{"no locks", json, `{"by":"x"}`, unchanged, 400, "is missing: give the names"},
		{"no by", json, `{"locks":["a"]}`, unchanged, 400, "who breaks"},
		{"two values", json, body + body, unchanged, 400, "more than one"},
		{"no JSON", json, "locks=a", unchanged, 400, "read the request"},
		{"too many", json, `{"by":"x","locks":["l` + strings.Repeat(`","l`, 100) + `"]}`, unchanged, 400, ""},
		{"too long", json, `{"by":"` + strings.Repeat("x", maxBody) + `","locks":["a"]}`, unchanged, 413, "longer"},
	} {
		t.Run(c.name, func(t *testing.T) {
			n, s := fakeWeb(t)
			r, err := http.NewRequest("POST", s.URL+"/v1/break?now=1", strings.NewReader(c.body))
			if err != nil {
				t.Fatal(err)
			}
			r.Header.Set("Content-Type", c.kind)
			c.change(r)
			resp, err := http.DefaultClient.Do(r)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			got, _ := io.ReadAll(resp.Body)
			if resp.StatusCode != c.code || !strings.Contains(string(got), c.want) {
				t.Errorf("got %d %s, want %d and %q", resp.StatusCode, got, c.code, c.want)
			}
			want := "alice"
			if c.code == 200 && strings.Contains(c.want, "alice") {
				want = "bob" // the next waiter
			}
			if h := n.Holder("a"); h != want {
				t.Errorf("lock a is held by %q afterwards, want %q", h, want)
			}
		})
	}
	t.Run("a GET", func(t *testing.T) {
		_, s := fakeWeb(t)
		if code, _ := nodetest.Get(t, s.URL+"/v1/break"); code != 405 {
			t.Errorf("got %d, want 405", code)
		}
	})
}

func TestHTTPEvents(t *testing.T) {
	n, s := fakeWeb(t)
	next := nodetest.Watch(t, s.URL+"/v1/events?lock=a")
	n.events.Publish([]schema.Event{
		{Kind: schema.EventGranted, Owner: "dan", Locks: []string{"d"}, Fence: 8},
		{Kind: schema.EventReleased, Owner: "alice", Locks: []string{"a"}, Fence: 1, Cause: schema.CauseBroken, By: "op", At: 5},
		{Kind: schema.EventGranted, Owner: "bob", Locks: []string{"b"}, Fence: 9},
	})
	began := time.Now()
	want := `{"kind":"released","locks":["a"],"owner":"alice","fence":1,"mode":"exclusive","cause":"broken","by":"op","at_ms":5}`
	if got := next(); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	if took := time.Since(began); took >= watchPulse {
		t.Errorf("the event came after %v, want it at once, and not with the next empty line", took)
	}
	n.events.Close()
	if got := next(); !strings.Contains(got, `{"error":"events were lost`) {
		t.Errorf("got last line %q, want events were lost", got)
	}
	if got := next(); got != "" {
		t.Errorf("got %q after the last line, want nothing", got)
	}
}

// TestHTTPEventsOutlastTimeouts keeps an event stream open for longer than the HTTP server's
// timeouts.
func TestHTTPEventsOutlastTimeouts(t *testing.T) {
	n := &adminFake{Node: nodetest.New(t), events: feed.New()}
	s := httptest.NewUnstartedServer(nil)
	s.Config = New(n, nil, hclog.NewNullLogger())
	s.Config.ReadTimeout, s.Config.WriteTimeout = time.Second, time.Second
	s.Start()
	t.Cleanup(s.Close)
	next := nodetest.Watch(t, s.URL+"/v1/events")
	time.Sleep(2 * s.Config.ReadTimeout) // until the timeouts have passed
	n.events.Publish([]schema.Event{{Kind: schema.EventGranted, Owner: "late", Locks: []string{"a"}}})
	if got := next(); !strings.Contains(got, `"late"`) {
		t.Errorf("after the timeouts: got %q, want the event with the owner late", got)
	}
}

func TestHTTPEventsAreBounded(t *testing.T) {
	n, s := fakeWeb(t)
	for range 96 { // one user's share
		nodetest.Watch(t, s.URL+"/v1/events")
	}
	if code, body := nodetest.Get(t, s.URL+"/v1/events"); code != 503 || !strings.Contains(body, "share") {
		t.Errorf("one stream too many: got %d %s, want 503", code, body)
	}
	nodetest.Watch(t, s.URL+"/v1/events?by=bob")
	n.isAgent.Store(true)
	if code, body := nodetest.Get(t, s.URL+"/v1/events?by=bob"); code != 503 || !strings.Contains(body, nodetest.ErrFake.Error()) {
		t.Errorf("events of an agent that reaches no server: got %d %s, want 503", code, body)
	}
}

// TestHTTPSlowWatcherIsCut opens an event stream, and does not read it. The node ends the
// stream when its buffer is full.
func TestHTTPSlowWatcherIsCut(t *testing.T) {
	n, s := fakeWeb(t)
	next := nodetest.Watch(t, s.URL+"/v1/events")
	big := schema.Event{Kind: schema.EventGranted, Owner: strings.Repeat("o", 1000), Locks: []string{strings.Repeat("l", 1000)}}
	batch := make([]schema.Event, 1000)
	for i := range batch {
		batch[i] = big
	}
	if err := nodetest.WaitUntil("the slow watcher is dropped", func() bool {
		n.events.Publish(batch)
		return !n.events.Watched()
	}); err != nil {
		t.Fatal(err)
	}
	last := ""
	for line := next(); line != ""; line = next() {
		last = line
	}
	if !strings.Contains(last, "events were lost") {
		t.Errorf("got last line %.80q, want events were lost", last)
	}
}

// FuzzBreakRequest decodes requests to break locks. An accepted request names locks and a user.
func FuzzBreakRequest(f *testing.F) {
	f.Add("application/json", []byte(`{"locks":["a"],"by":"x","fence":3}`))
	f.Add("application/json", []byte(`{"locks":[`))
	f.Fuzz(func(t *testing.T, kind string, body []byte) {
		r := httptest.NewRequest("POST", "/v1/break", strings.NewReader(string(body)))
		r.Header.Set("Content-Type", kind)
		req, code, err := readBreak(r)
		if (err == nil) != (code == 0) {
			t.Fatalf("got error %v with code %d, want both or neither", err, code)
		}
		if err == nil && (len(req.Locks) == 0 || req.By == "") {
			t.Fatalf("accepted %+v, which names no locks or no user", req)
		}
	})
}

func (n *adminFake) OpenOrder(context.Context, api.OrderRequest, string) (uint64, error) {
	return 0, n.Failure()
}

func (n *adminFake) FollowOrder(context.Context, uint64, string) (api.OrderInfo, error) {
	return api.OrderInfo{}, n.Failure()
}

func (n *adminFake) AbandonOrder(uint64) {}

func (n *adminFake) Orders(context.Context, bool) ([]api.OrderInfo, error) { return nil, n.Failure() }

func (n *adminFake) Thaw(context.Context, api.ThawRequest, string) ([]api.OrderInfo, error) {
	return nil, n.Failure()
}

func TestListenAdmin(t *testing.T) {
	path := filepath.Join(t.TempDir(), "admin.sock")
	ln, err := Listen(path)
	if err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("got mode %v, %v; want 0600", info.Mode(), err)
	}
	if _, err := Listen(path); err == nil || !strings.Contains(err.Error(), "in use by another lockerd") {
		t.Errorf("listen a second time: got %v, want in use by another lockerd", err)
	}
	ln.(*net.UnixListener).SetUnlinkOnClose(false)
	ln.Close()
	if ln, err = Listen(path); err != nil {
		t.Fatalf("listen on the socket of a dead node: %v", err)
	}
	ln.Close()
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Listen(path); err == nil || !strings.Contains(err.Error(), "not a socket") {
		t.Errorf("listen on a regular file: got %v, want not a socket", err)
	}
	if _, err := os.Stat(path); err != nil {
		t.Errorf("the regular file is gone: %v", err)
	}
}

func (n *adminFake) ConfirmedReport(ctx context.Context) (api.Status, error) {
	return n.Report(ctx, false)
}

func (*adminFake) ReportOf(context.Context, string) (api.Status, error) {
	return api.Status{}, nodetest.ErrFake
}

func (*adminFake) Service(context.Context, view.ServiceQuery) (api.Service, error) {
	return api.Service{}, nodetest.ErrFake
}

func (*adminFake) Backup(context.Context, bool) (backup.Header, *fsm.Snapshot, error) {
	return backup.Header{}, nil, nodetest.ErrFake
}

func (*adminFake) Forget(context.Context, api.ForgetRequest, string) (api.Locks, error) {
	return api.Locks{}, nodetest.ErrFake
}

func (*adminFake) FollowEvents(context.Context, string, bool) (<-chan api.Event, func(), error) {
	return nil, nil, nodetest.ErrFake
}

func (*adminFake) History(context.Context, history.Query) (history.Page, error) {
	return history.Page{}, nodetest.ErrFake
}

func (*adminFake) Jobs(context.Context, history.JobQuery) (api.Jobs, error) { return api.Jobs{}, nil }

func (*adminFake) Commands(context.Context, []schema.Process) []string { return nil }
func (*adminFake) Note(schema.Note)                                    {}
func (*adminFake) KeyUsers(context.Context) api.TokenFiles             { return api.TokenFiles{} }
func (*adminFake) IsLimitedAgent() bool                                { return false }

func (*adminFake) DrawOnLeader(context.Context, console.Visit) (console.Drawing, error) {
	return console.Drawing{}, nodetest.ErrFake
}

func (*adminFake) EventStreams() *ledger.Ledger {
	return ledger.New(share.Streams, share.Bound(share.Streams, schema.MaxMemory))
}

// Done returns a closed channel, so that the console's recorder ends at once.
func (*adminFake) Done() <-chan struct{} {
	done := make(chan struct{})
	close(done)
	return done
}

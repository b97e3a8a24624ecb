package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

const holdsJSON = `{"holds":[{"lock":"a","locks":["a","b"],"owner":"alice","fence":7,"mode":"slots","slots":3,"used":1,"host":"h","pid":42,"granted_ms_ago":1500,"left_ms":61000,"autounlock":true,"waiters":1}],
"waiters":[{"locks":["a","c"],"owner":"bob\u001b[31m","ticket":3,"place":1,"mode":"exclusive","choice":"any","waited_ms":20}]}`

const statusJSON = `{"name":"n1","id":"i1","role":"follower","version":"2.0","started":"2020-01-01T00:00:00Z","ready":true,
"leader":"n2","leader_id":"i2","leader_addr":"h2:1753","term":4,"commit_index":9,"applied_index":8,
"servers":[{"name":"n1","id":"i1","addr":"h1:1753","voter":true,"reachable":true},{"id":"i3","addr":"h3:1753","voter":true}],
"counts":{"locks":3,"holds":2,"waits":1,"nodes":1,"fence":7,"ticket":3}}`

// fake is a node that gives the same answer to each request, and records the last request.
type fake struct {
	code         int
	body         string
	path, posted string // of the last request
}

func (f *fake) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f.path = r.URL.String()
	b, _ := io.ReadAll(r.Body)
	f.posted = string(b)
	w.WriteHeader(f.code)
	io.WriteString(w, f.body)
}

// serve serves an HTTP port until the test ends.
func serve(t *testing.T, f http.Handler) (addr string) {
	t.Helper()
	s := httptest.NewServer(f)
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

// lockctl runs a command line, with the arguments separated by spaces.
func lockctl(t *testing.T, addr, args string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	code = run(t.Context(), append([]string{"--addr", addr}, strings.Fields(args)...), &out, &errs)
	return code, out.String(), errs.String()
}

func TestAnswersAreShownAsText(t *testing.T) {
	for _, c := range []struct {
		args, body, path string
		want             []string
		not              string
	}{
		{"status", statusJSON, "/v1/status", []string{
			"Node     n1 (follower)\n", "Ready    yes\n", "Leader   n2 (h2:1753)\n", "Log      committed 9, applied 8\n",
			"Table    3 locks, 2 holds, 1 waiting\n", "n1      h1:1753  voter  yes        -\n", "i3      h3:1753  voter  no         -\n",
		}, "Digest"},
		{"status", `{"name":"n1","role":"candidate","ready":false,"reason":"no leader: 1 of 3 servers reachable","leader":"","leader_id":""}`, "/v1/status", []string{
			"Ready    no: no leader: 1 of 3 servers reachable\n", "Leader   none\n",
		}, "Table"},
		{"status --digest", `{"ready":true,"digest":"abc","digest_index":5}`, "/v1/status?digest=1", []string{"Digest   abc at 5\n"}, ""},
		{"members", `[{"name":"n1","kind":"server","host":"h","peer":"h:1753","client":"h:1751","version":"2.0","voter":true},{"name":"x","kind":"agent","unreachable":true}]`, "/v1/members", []string{
			"n1    voter  h     h:1753  h:1751   2.0      yes\n", "x     agent  -     -       -        -        no (silent)\n",
		}, ""},
		{"members", `[{"name":"n3","kind":"server","peer":"h:1753","note":"has come back without its data: run lockctl remove 6f0c to let it join again"}]`, "/v1/members", []string{
			"\nn3 at h:1753 has come back without its data: run lockctl remove 6f0c to let it join again.\n",
		}, ""},
		{"locks", holdsJSON, "/v1/locks", []string{
			"a b                     alice          7      slots (1 of 3)  h:42     1.5s  1m1s  1\n  waits for any of a c  ", `"bob\x1b[31m"`,
		}, "\x1b"},
		{"locks", `{"holds":[],"waiters":[{"locks":["a"],"owner":"bob","place":2,"away":true}]}`, "/v1/locks", []string{"a              (not held)\n  passed over  bob ", " #2\n"}, ""},
		{"locks", `{"holds":[{"locks":["a"],"owner":"bob","fence":7,"mode":"exclusive","suspended":{"by":"root@h1","ms_ago":61000,"context":"/c/a.7"}}]}`, "/v1/locks", []string{
			"exclusive, suspended", "SUSPENDED  FENCE  BY       SINCE  JOB\na          7      root@h1  1m1s   /c/a.7\n",
		}, ""},
		{"status", `{"ready":true,"problems":[{"severity":"warning","text":"n2 is down","do":"start it"}]}`, "/v1/status", []string{
			"NOT HEALTHY: this node serves, but something needs your attention.\n  warning: n2 is down\n    do: start it\n\nNode ",
		}, ""},
		{"status", `{"ready":true,"problems":[{"severity":"notice","text":"paused","do":"resume"}]}`, "/v1/status", []string{"Healthy.\n  notice: paused\n"}, "NOT"},
		{"status --check", `{"ready":true}`, "/v1/status?confirm=1", []string{"Healthy.\n"}, "NOT"},
		{"runs a", `{"lock":"a","holders":[{"fence":7,"suspended":{"context":"/c/a.7"}}]}`, "/v1/why?lock=a", []string{" suspended "}, "running"},
		{"locks a", holdsJSON, "/v1/locks?lock=a", []string{"alice"}, ""},
		{"locks --lock a --stale", `{"holds":[],"waiters":[]}`, "/v1/locks?lock=a&stale=1", []string{"Nothing is held.\n"}, ""},
		{"locks --json", `{"holds":[],"waiters":[]}`, "/v1/locks", []string{"{\n  \"holds\": [],\n  \"waiters\": []\n}\n"}, "Nothing"},
	} {
		f := &fake{code: 200, body: c.body}
		code, out, errs := lockctl(t, serve(t, f), c.args)
		want := 0
		if strings.Contains(c.body, `"ready":false`) {
			want = exitRefused
		}
		if code != want || f.path != c.path {
			t.Errorf("%s: exit code %d, request for %s; want %d, %s: %s", c.args, code, f.path, want, c.path, errs)
		}
		for _, w := range c.want {
			if !strings.Contains(out, w) {
				t.Errorf("%s: the output does not contain %q:\n%s", c.args, w, out)
			}
		}
		if c.not != "" && strings.Contains(out, c.not) {
			t.Errorf("%s: the output contains %q:\n%s", c.args, c.not, out)
		}
	}
}

func TestChangesArePosted(t *testing.T) {
	for _, c := range []struct {
		args   string
		code   int
		body   string
		exit   int
		posted string
		want   string
	}{
		{"break a b --by op", 200, `{"locks":["a"],"owners":["alice"]}`, 0, `{"locks":["a","b"],"by":"op"}`, "Broken: a, held by alice"},
		{"break a --by op --fence 7", 200, `{"locks":["a"],"owners":["alice"]}`, 0, `{"locks":["a"],"by":"op","fence":7}`, "alice"},
		{"break a --by op", 200, `{"locks":[],"owners":[]}`, 1, `{"locks":["a"],"by":"op"}`, "a is not held"},
		{"break a --by op --json", 200, `{"locks":[],"owners":[]}`, 1, `{"locks":["a"],"by":"op"}`, "a is not held"},
		{"break a --by op", 409, `{"error":"that hold is over"}`, 1, `{"locks":["a"],"by":"op"}`, "that hold is over"},
		{"break a --by op", 503, `{"error":"no leader: 1 of 3"}`, 69, `{"locks":["a"],"by":"op"}`, "no leader: 1 of 3"},
		{"break", 200, "", 64, "", "at least 1 arg"},
		{"break a --fence 0", 200, "", 64, "", "--fence 0"},
		{"transfer", 200, `{"leader":"n2"}`, 0, `{"to":""}`, "Leader: n2\n"},
		{"transfer n2", 200, `{"leader":"n2"}`, 0, `{"to":"n2"}`, "Leader: n2\n"},
		{"transfer n2 --json", 200, `{"leader":"n2"}`, 0, `{"to":"n2"}`, "{\n  \"leader\": \"n2\"\n}\n"},
		{"transfer n2", 409, `{"error":"n2 is not connected"}`, 1, `{"to":"n2"}`, "refused: n2 is not connected"},
		{"transfer n2", 503, `{"error":"no leader: 1 of 3"}`, 69, `{"to":"n2"}`, "no leader: 1 of 3"},
		{"remove n3", 200, `{"id":"6f0c","name":"n3","addr":"h3:1753"}`, 0, `{"node":"n3"}`, "Removed: n3 (h3:1753), id 6f0c\n"},
		{"remove 6f0c --force", 200, `{"id":"6f0c","name":"","addr":"h3:1753"}`, 0, `{"node":"6f0c","force":true}`, "Removed: 6f0c (h3:1753), id 6f0c\n"},
		{"remove n3 --json", 200, `{"id":"6f0c","name":"n3","addr":"h3:1753"}`, 0, `{"node":"n3"}`, "{\n  \"id\": \"6f0c\",\n"},
		{"remove n3", 409, `{"error":"n3 is the last server with a vote"}`, 1, `{"node":"n3"}`, "refused: n3 is the last"},
		{"remove n3", 503, `{"error":"no leader: 1 of 3"}`, 69, `{"node":"n3"}`, "no leader: 1 of 3"},
		{"remove", 200, "", 64, "", "accepts 1 arg"},
		{"remove n1 n2", 200, "", 64, "", "accepts 1 arg"},
		{"transfer n2 n3", 200, "", 64, "", "at most 1 arg"},
	} {
		f := &fake{code: c.code, body: c.body}
		code, out, errs := lockctl(t, serve(t, f), c.args)
		if code != c.exit || f.posted != c.posted || !strings.Contains(out+errs, c.want) {
			t.Errorf("%s: exit code %d, posted %s, printed %q %q; want %d, %s, %q", c.args, code, f.posted, out, errs, c.exit, c.posted, c.want)
		}
	}
	if by := userAtHost(); !strings.Contains(by, "@") {
		t.Errorf("the default of --by is %q, want USER@HOST", by)
	}
}

func TestExitCodes(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	silent := ln.Addr().String() // it accepts connections, and never answers
	defer ln.Close()
	refusing := testenv.FreeAddress(t)
	other := serve(t, http.NotFoundHandler()) // an HTTP server that is not a lockerd
	garbage := serve(t, &fake{code: 200, body: "<html>"})
	for _, c := range []struct {
		addr, args string
		code       int
		want       string
	}{
		{refusing, "status", 69, "connection refused"},
		{silent, "status --timeout 50ms", 69, "timeout after 50ms"},
		{silent, "watch --timeout 50ms", 69, "timeout after 50ms"},
		{other, "status", 69, "so it is not a lockerd"},
		{garbage, "status", 69, "understands"},
		{garbage, "watch", 69, "understands"},
		{"non:sen:se", "status", 64, "must be HOST or HOST:PORT"},
		{"1755", "status", 64, "must be HOST or HOST:PORT"},
		{other, "stauts", 64, `unknown command "stauts" for "lockctl"; did you mean status?`},
		{other, "snapshot safe x", 64, "did you mean save?"},
		{other, "status --digets", 64, "did you mean --digest?"},
		{other, "resume", 64, "resume needs either"},
		{other, "drain n*", 64, "cannot end in *"},
		{other, "recover", 64, "--data-dir is missing"},
		{other, "recover --data-dir x --settle 2h", 64, "at most 1h"},
		{other, "snapshot save x", 69, "older release"},
		{garbage, "snapshot save x", 69, "not a backup"},
		{other, "frobnicate", 64, "unknown command"},
		{other, "status stray", 64, "stray"},
		{other, "status --bogus", 64, "unknown flag"},
		{other, "", 64, "no command was given"},
	} {
		code, _, errs := lockctl(t, c.addr, c.args)
		if code != c.code || !strings.Contains(errs, c.want) || strings.Count(errs, "\n") != 1 {
			t.Errorf("%s: exit code %d, %q; want %d, %q in one line", c.args, code, errs, c.code, c.want)
		}
	}
	for _, args := range []string{"--version", "--help"} {
		code, out, _ := lockctl(t, other, args)
		if code != 0 || !strings.Contains(out, map[string]string{"--version": "Version: " + product.Version + "\n", "--help": "69  no answer"}[args]) {
			t.Errorf("%s: exit code %d, output %q", args, code, out)
		}
	}
}

// lines keeps the output of a command that still runs, so that tests can read it.
type lines struct {
	mu  sync.Mutex
	got bytes.Buffer
}

func (l *lines) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.got.Write(p)
}

func (l *lines) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.got.String()
}

// TestInterruptedRequestEndsLikeAnyCommand interrupts lockctl while it waits for an answer. A
// script must not take this for a cluster that is down.
func TestInterruptedRequestEndsLikeAnyCommand(t *testing.T) {
	t.Setenv("LOCKERD_ADMIN", filepath.Join(t.TempDir(), "none"))
	for _, args := range [][]string{{"break", "a"}, {"doctor", "orders"}} {
		ctx, interrupt := context.WithCancelCause(t.Context())
		addr := serve(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body) // the server notices a lost client only after the end of the body
			interrupt(interrupted{syscall.SIGTERM})
			<-r.Context().Done()
		}))
		var out, errs lines
		if code := run(ctx, append([]string{"--addr", addr}, args...), &out, &errs); code != 143 || out.String()+errs.String() != "" {
			t.Errorf("%s: got exit status %d and %q %q, want 143 and no output", args[0], code, &out, &errs)
		}
	}
}

func TestWatchEndsByInterruptOrError(t *testing.T) {
	first := `{"kind":"released","locks":["a"],"owner":"alice","fence":7,"mode":"exclusive","cause":"broken","by":"op"}`
	release := make(chan struct{})
	addr := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "\n%s\n", first)
		http.NewResponseController(w).Flush()
		select {
		case <-release:
			fmt.Fprintln(w, `{"error":"events were lost"}`)
		case <-r.Context().Done():
		}
	}))
	// watch starts lockctl watch, and returns when the first event is printed.
	watch := func(ctx context.Context, args ...string) (*lines, *lines, chan int) {
		out, errs, code := new(lines), new(lines), make(chan int, 1)
		go func() { code <- run(ctx, append([]string{"--addr", addr, "watch"}, args...), out, errs) }()
		deadline := time.Now().Add(10 * time.Second)
		for !strings.Contains(out.String(), "\n") {
			if time.Now().After(deadline) {
				t.Fatalf("no event printed after 10 s: %s", errs)
			}
			time.Sleep(time.Millisecond)
		}
		return out, errs, code
	}
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	out, errs, code := watch(ctx, "--json")
	if out.String() != first+"\n" {
		t.Errorf("with --json: got %q, want %q", out, first)
	}
	interrupt()
	if c := <-code; c != 0 {
		t.Errorf("interrupted: exit code %d, want 0: %s", c, errs)
	}
	out, errs, code = watch(t.Context())
	if !strings.Contains(out.String(), "released    a  alice  fence 7  (broken by op)\n") {
		t.Errorf("as text: got %q, want the release of a", out)
	}
	close(release)
	if c := <-code; c != 69 || !strings.Contains(errs.String(), "events were lost") {
		t.Errorf("ended by the node: exit code %d, %q; want 69 and the node's error", c, errs)
	}
}

func TestOnlySimilarWordsAreSuggested(t *testing.T) {
	for typed, want := range map[string]string{"biuld": "build", "Build": "build", "buil": "build", "deplyo-": "deploy", "ab": "", "test": "", "": ""} {
		got := strings.TrimSuffix(strings.TrimPrefix(suggest(typed, []string{"xy", "deploy", "build"}), "; did you mean "), "?")
		if got != want {
			t.Errorf("%q: got %q, want %q", typed, got, want)
		}
	}
}

func TestDrainRefusesHostsWithoutALiveNode(t *testing.T) {
	p := &program{timeout: time.Minute, addr: serve(t, &fake{code: 200, body: `[{"name":"n1","host":"h1.example.com"},{"name":"n2","host":"h2"}]`})}
	for name, want := range map[string]bool{
		"n1": true, "h1": true, "H1.example.com.": true, "h2": true, "n3": false, "h1.exmaple.com": false, "h2.exmaple.com": false,
	} {
		if err := p.checkLive(t.Context(), name); (err == nil) != want {
			t.Errorf("%s: got %v, want it accepted: %v", name, err, want)
		}
	}
}

// Commands such as status read the cluster at $LOCKERD_HTTP, but an order goes to the admin
// socket. lockctl must refuse the order if that socket belongs to a different cluster.
func TestOrderIsRefusedIfTheAdminSocketLeadsToAnotherCluster(t *testing.T) {
	for cluster, refused := range map[string]bool{"a": false, "b": true} {
		socket := filepath.Join(t.TempDir(), "s")
		ln, err := net.Listen("unix", socket)
		if err != nil {
			t.Fatal(err)
		}
		local := &fake{code: http.StatusOK, body: `{"cluster":"a"}`}
		s := &httptest.Server{Listener: ln, Config: &http.Server{Handler: local}}
		s.Start()
		t.Setenv("LOCKERD_ADMIN", socket)
		t.Setenv("LOCKERD_HTTP", serve(t, &fake{code: http.StatusOK, body: `{"cluster":"` + cluster + `"}`}))
		var errs bytes.Buffer
		run(t.Context(), []string{"thaw", "17"}, io.Discard, &errs)
		s.Close()
		if strings.Contains(errs.String(), "different clusters") != refused || (local.posted == "") != refused {
			t.Errorf("cluster %s: printed %q and posted %q; want a refusal: %v", cluster, &errs, local.posted, refused)
		}
	}
}

// An https:// address is never asked in plain HTTP. Commands that do not need the address still work.
func TestHTTPSAddressNeverGetsPlainHTTP(t *testing.T) {
	for _, name := range []string{"LOCKERD_TOKEN", "IPCLOCKER_KEY_FILE", "IPCLOCKER_TLS_CERT", "IPCLOCKER_TLS_KEY", "IPCLOCKER_TLS_CA"} {
		t.Setenv(name, "")
	}
	socket := filepath.Join(t.TempDir(), "s")
	if err := serveFreezer(socket, t.Cleanup); err != nil {
		t.Fatal(err)
	}
	t.Setenv("LOCKERD_ADMIN", socket)
	const refusal = "https:// needs a key"
	for _, c := range []struct {
		args string
		code int
		says string // part of standard error
	}{
		{"members", getopt.ExitUsage, refusal},
		{"members --addr URL", getopt.ExitUsage, refusal},
		{"transfer", getopt.ExitUsage, refusal},
		{"orders --addr URL", getopt.ExitUsage, refusal},
		{"members --key-file " + keystest.File(t, keys.Client, keys.New()), exitRefused, "TLS with"}, // the fake has no TLS
		{"keygen", exitOK, ""},
		{"orders --admin " + socket, exitOK, ""},
		{"freeze --node n1 --pid 5", exitOK, "warning: cannot check"},
	} {
		node := &fake{code: http.StatusOK, body: "{}"}
		url := "https://" + serve(t, node) + "/"
		t.Setenv("LOCKERD_HTTP", url)
		var errs bytes.Buffer
		code := run(t.Context(), strings.Fields(strings.Replace(c.args, " URL", " "+url, 1)), io.Discard, &errs)
		if code != c.code || !strings.Contains(errs.String(), c.says) || node.path != "" {
			t.Errorf("%s: exit code %d, %q, plain request %q; want %d, %q and no plain request", c.args, code, &errs, node.path, c.code, c.says)
		}
	}
}

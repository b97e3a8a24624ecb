package console_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/console/consoletest"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
)

type site struct {
	*consoletest.Node
	t   *testing.T
	web *httptest.Server
}

// serve starts a console, and waits until it records the node's events.
func serve(t *testing.T, rules ...access.Rule) site {
	t.Parallel()
	n := consoletest.New(t, rules...)
	s := site{n, t, n.Server()}
	s.web.Start()
	s.await("/", "", "data-live")
	return s
}

func (s site) get(path, token string) (code int, body string) {
	s.t.Helper()
	r, err := http.NewRequest("GET", s.web.URL+path, nil)
	nodetest.Must(s.t, err)
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	resp, err := s.web.Client().Do(r)
	nodetest.Must(s.t, err)
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	nodetest.Must(s.t, err)
	return resp.StatusCode, string(b)
}

// check checks that a page has the texts, in this order. A text that begins with "!" must be absent.
func (s site) check(path, token string, texts ...string) {
	s.t.Helper()
	code, body := s.get(path, token)
	rest, ok := body, code == http.StatusOK
	for _, text := range texts {
		if absent, not := strings.CutPrefix(text, "!"); not {
			ok = ok && !strings.Contains(body, absent)
		} else if ok {
			_, rest, ok = strings.Cut(rest, text)
		}
		if !ok {
			s.t.Fatalf("%s: status %d, want 200 and %q, in this page:\n%s", path, code, text, body)
		}
	}
}

func (s site) await(path, token, text string) {
	s.t.Helper()
	nodetest.Must(s.t, nodetest.WaitUntil(path+" shows "+text, func() bool {
		_, body := s.get(path, token)
		return strings.Contains(body, text)
	}))
}

func TestTopLineIsRedForWarningsAndWorse(t *testing.T) {
	s := serve(t)
	problem := func(severity string) api.Problem {
		return api.Problem{Severity: severity, Text: "text of " + severity, Do: "fix " + severity}
	}
	const red, green = `id="verdict" class="verdict red"`, `id="verdict" class="verdict green"`
	for _, c := range []struct {
		ready    bool
		problems []api.Problem
		want     []string
	}{
		{true, nil, []string{green, "healthy"}},
		{true, []api.Problem{problem(api.Notice)}, []string{green, "text of notice", "fix notice"}},
		{true, []api.Problem{problem(api.Notice), problem(api.Warning)}, []string{red, "text of warning", "fix warning", "text of notice"}},
		{false, []api.Problem{problem(api.Critical)}, []string{red, "text of critical", "!the reason"}},
		{false, []api.Problem{problem(api.Notice)}, []string{red, "Not ready: the reason", "text of notice"}},
	} {
		s.With(func(f *consoletest.Facts) {
			f.Status.Ready, f.Status.Reason, f.Status.Problems = c.ready, "the reason", c.problems
		})
		s.check("/", "", c.want...)
	}
}

func TestLongestWaitComesFirst(t *testing.T) {
	s := serve(t)
	s.Take("farm1_11_alice", "farm1", 11, "z")
	s.Take("bob", "farm2", 12, "z")
	s.Advance(time.Minute)
	s.Take("farm3_13_", "farm3", 13, "a") // a client without $USER
	s.Take("dan", "farm4", 14, "a")
	s.Take("eve", "farm4", 15, "z")
	s.Advance(5 * time.Second)
	s.check("/", "", ">z<", "1 min 5 s", ">2 <", ">alice<", "on farm1", "pid 11", ">a<", ">5 s<", ">farm3_13_<", "Nodes")
}

func TestLongestWaitIgnoresPriorities(t *testing.T) {
	s := serve(t)
	s.Take("alice", "h", 1, "z")
	s.Take("bob", "h", 2, "z")
	s.Advance(time.Minute)
	s.Take("carol", "h", 3, "a")
	for _, lock := range []string{"a", "z"} {
		s.Apply(schema.Acquire{Owner: "urgent", Locks: []string{lock}, Block: true, Extras: schema.Extras{Priority: 9}})
	}
	s.Advance(5 * time.Second)
	s.check("/", "", ">z<", "1 min 5 s", ">a<", ">5 s<", "Nodes")
}

func TestNobodySeesTheSecretOfATicket(t *testing.T) {
	s := serve(t)
	secret := strings.Repeat("5e", 16)
	s.With(func(f *consoletest.Facts) { f.Commands = map[int32]string{1: "ssh w2 lockersh --ticket 7-" + secret} })
	s.Take("alice", "h", 1, "a")
	s.Take("bob", "h", 2, "a")
	for _, path := range []string{"/", "/console/lock?name=a"} {
		s.check(path, s.Token(keys.Admin), "--ticket 7-...", "!"+secret)
	}
}

func TestOnlyAdministratorsSeeArguments(t *testing.T) {
	s := serve(t)
	s.With(func(f *consoletest.Facts) { f.Commands = map[int32]string{1: "/usr/bin/mysqldump --password=hunter2"} })
	s.Take("alice", "h", 1, "a")
	s.Take("bob", "h", 2, "a")
	s.Take("carol", "h", 3, "quiet")
	for _, path := range []string{"/", "/console/lock?name=a"} {
		s.check(path, s.Token(keys.Admin), "--password=hunter2", "/v1/break") // this fills the cache
		for _, token := range []string{"", s.Token(keys.Operator)} {
			s.check(path, token, "<code>mysqldump</code>", "!hunter2")
		}
	}
	s.check("/console/search?q=hunter", "", "!alice")
	s.With(func(f *consoletest.Facts) {
		for _, p := range f.Asked {
			if p.PID == 3 {
				t.Error("the console asked for a command that no page shows")
			}
		}
	})
	if code, body := s.get("/", "wrong"); code != 401 || strings.Contains(body, "hunter2") || !strings.Contains(body, "not signed in") {
		t.Errorf("with a wrong token: got %d %s, want 401 and the public page", code, body)
	}
}

func TestLockRulesHoldInEveryView(t *testing.T) {
	s := serve(t, access.Rule{Prefix: "hr/", List: []string{"role:reader"}})
	s.Take("secret-holder", "secret-host", 1, "hr/secret", "open")
	s.Take("secret-waiter", "secret-host", 2, "hr/secret")
	s.Take("bob", "h", 3, "open")
	s.Take("secret-past", "secret-host", 4, "hr/secret-past", "past")
	s.Apply(schema.Break{Locks: []string{"past"}, By: "secret-breaker"})
	s.Apply(schema.Pause{Scope: schema.ScopeLock, Name: "hr/secret", By: "x"})
	s.Apply(schema.Pause{Scope: schema.ScopePrefix, Name: "hr/secret-", By: "x"})
	reader := s.Token(keys.Reader)
	s.await("/console/lock?name=past", reader, "broken by secret-breaker")
	for _, path := range []string{
		"/", "/console/graph", "/console/search", "/console/search?q=hr", "/console/search?q=pas", "/console/lock?name=open", "/console/lock?name=past",
	} {
		s.check(path, reader, "secret")
		s.check(path, "", "!secret")
	}
	s.check("/console/search?q=pas", "", "!used earlier")
	s.check("/console/lock?name=hr/secret", "", "A lock rule hides", "!secret-", "!>paused<")
}

func TestOrdersPausesAndNodesAreListed(t *testing.T) {
	s := serve(t)
	left := uint64(42_000)
	s.With(func(f *consoletest.Facts) {
		f.Orders = []api.OrderInfo{{ID: 7, Action: "fsfreeze", By: "root@db1", LeftMS: &left, Nodes: []api.OrderNode{{Node: "db1", Text: "/srv"}}}}
		f.Status.Servers = append(f.Status.Servers, api.ServerStatus{Name: "dead", ID: "2"})
		f.Members = []api.Member{{Name: "fine", ID: "3", Kind: "agent"}, {Name: "odd", ID: "4", Kind: "agent", Note: "is being removed"}}
	})
	s.Apply(schema.Pause{Scope: schema.ScopeHost, Name: "farm9", By: "ops", Reason: "new disk"})
	s.check("/", "", "fsfreeze 7", "root@db1", "/srv", "42 s", "host farm9", "ops", "new disk", "dead", "silent", "odd", "is being removed", "lock1", "fine")
}

func TestServerThatLagsIsMarked(t *testing.T) {
	s := serve(t)
	s.With(func(f *consoletest.Facts) {
		f.Status.Servers = append(f.Status.Servers,
			api.ServerStatus{Name: "far", ID: "2", Reachable: true, Lag: &api.Lag{MS: 7000, Entries: 3, Behind: true}},
			api.ServerStatus{Name: "busy", ID: "3", Reachable: true, Lag: &api.Lag{MS: 1000}})
	})
	s.check("/", "", "has not caught up with the log (lag: 7s, 3 entries)", "!lag: 1s")
}

func TestPageIsUsefulWithoutLeader(t *testing.T) {
	s := serve(t)
	s.Take("alice", "h", 1, "a")
	s.With(func(f *consoletest.Facts) {
		f.Status.Ready, f.Status.Reason, f.Status.LeaderID, f.Orders = false, "no leader", "", []api.OrderInfo{{ID: 1}}
	})
	s.check("/", "", "Not ready: no leader", "own copy", "Open orders: 1", "alice")
	s.check("/", s.Token(keys.Admin), "Your token counts again", "alice", "!(admin)")
}

func TestAgentShowsLocksWithoutCharts(t *testing.T) {
	leader := consoletest.New(t)
	leader.Take("alice", "h", 1, "a")
	n, s := serveAgent(t, leader)
	s.check("/", "", "is an agent", "alice", "!Last hour", "!data-live")
	s.check("/console/lock?name=a", "", "alice", "History")
	if code, _ := s.get("/console/changes", ""); code != 501 || n.Events.Watched() {
		t.Errorf("stream: got %d, subscribed %v; want 501 and no subscription", code, n.Events.Watched())
	}
}

func TestSearchFindsLocksOwnersHostsAndPids(t *testing.T) {
	s := serve(t)
	s.Take("alice", "farm1", 4711, "Nightly")
	s.Take("bob", "other", 2, "caf\xe9+&x")
	for _, q := range []string{"nIGHT", "+lic+", "farm", "4711"} {
		s.check("/console/search?q="+q, "", ">Nightly<", "!bob")
	}
	s.check("/console/lock?name="+url.QueryEscape("caf\xe9+&x"), "", `caf\xe9&#43;&amp;x`, "bob")
	for _, path := range []string{"/console/lock", "/console/lock?name=%zz", "/console/search?q=" + strings.Repeat("x", schema.MaxName+1)} {
		if code, _ := s.get(path, ""); code != 400 {
			t.Errorf("%.40s: got %d, want 400", path, code)
		}
	}
}

func TestGraphFindsCycleAmongManyWaiters(t *testing.T) {
	s := serve(t)
	for i := range 200 {
		s.Take(fmt.Sprint("u", i), "h", 1, fmt.Sprint("l", i/2))
	}
	s.Take("alice", "h", 1, "a")
	s.Take("bob", "h", 2, "b")
	s.Take("alice", "h", 1, "b")
	s.check("/console/graph", "", "!deadlock", "not drawn: 71")
	s.Take("bob", "h", 2, "a")
	s.check("/console/graph", "", "deadlock", "not drawn: 72")
}

func TestGraphShowsADeadlockOfNestedJobs(t *testing.T) {
	s := serve(t)
	s.Take("<alice>", "h", 1, "a")
	s.Take("bob", "h", 2, "b")
	for i := range 200 {
		s.Take(fmt.Sprint("u", i), "h", 1, fmt.Sprint("l", i/2))
	}
	s.Apply(schema.Acquire{Owner: "inner", Locks: []string{"b"}, Block: true, Extras: schema.Extras{Inside: []schema.Outer{{Fence: 1}}}})
	s.check("/console/graph", "", "!deadlock", "!arrow cycle")
	s.Apply(schema.Acquire{Owner: "urgent", Locks: []string{"a", "b"}, Choice: schema.All, Block: true, Extras: schema.Extras{Priority: 5}})
	s.Apply(schema.FindDeadlocks{})
	s.check("/console/graph", "", "A deadlock", "&lt;alice&gt;&#34; holds", "arrow cycle", ">urgent<", ">inner<")
}

func TestEndingHoldShowsItsCauseAndItsProcesses(t *testing.T) {
	s := serve(t)
	s.Apply(schema.Acquire{Owner: "alice", Locks: []string{"a"}, Extras: schema.Extras{Notice: schema.MaxNotice}})
	s.Apply(schema.KeptBy{Fence: 1, Text: "<cc1> (4711)"})
	s.Apply(schema.Break{Locks: []string{"a"}, By: "ops"})
	s.await("/console/lock?name=a", "", "ending (broken by ops)")
	s.check("/console/lock?name=a", "", "kept by &lt;cc1&gt; (4711)")
}

func TestButtonSaysNowIfOnlyThatEndsTheHold(t *testing.T) {
	s := serve(t)
	p := schema.Process{Host: "farm1", PID: 7}
	s.Apply(schema.Acquire{Owner: "alice", Locks: []string{"told"}, Process: p, Autounlock: true, Extras: schema.Extras{Notice: 1000}})
	s.Apply(schema.Acquire{Owner: "alice", Locks: []string{"untold"}, Process: p, Autounlock: true})
	s.await("/console/lock?name=untold", s.Token(keys.Admin), "Break now")
	s.check("/console/lock?name=untold", s.Token(keys.Admin), "now=1", "may go on running")
	s.check("/console/lock?name=told", s.Token(keys.Admin), "/v1/break", "!now=1")
}

func TestRecorderEndsWithServer(t *testing.T) {
	s := serve(t)
	nodetest.Must(t, s.web.Config.Close())
	if s.Events.Watched() {
		t.Error("the recorder is still subscribed after Close")
	}
}

func TestRecorderEndsWithNode(t *testing.T) {
	s := serve(t)
	close(s.Stopped)
	nodetest.Must(t, nodetest.WaitUntil("the recorder ends", func() bool { return !s.Events.Watched() }))
	s.check("/", "", "!data-live")
}

func TestStreamsAreBounded(t *testing.T) {
	s := serve(t)
	for i := range 65 {
		resp, err := s.web.Client().Get(s.web.URL + "/console/changes")
		nodetest.Must(t, err)
		defer resp.Body.Close()
		if (resp.StatusCode == 200) != (i < 64) {
			t.Fatalf("stream %d: got %s, want 200 for only 64 streams", i+1, resp.Status)
		}
	}
}

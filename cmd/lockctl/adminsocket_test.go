package main

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"regexp"
	"sync/atomic"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// runAs makes lockctl act as root or as an ordinary user, with this default admin socket.
func runAs(t *testing.T, root bool, socket string) {
	was := isRoot
	isRoot = root
	t.Cleanup(func() { isRoot = was })
	t.Setenv("LOCKERD_ADMIN", socket)
}

// ruledNode is the HTTP port of a server on another host. Its lock rules hide the lock "hidden".
func ruledNode(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	switch {
	case r.Method == http.MethodPost, q.Get("lock") == "hidden":
		w.WriteHeader(http.StatusForbidden)
		fmt.Fprint(w, `{"error":"a lock rule forbids it"}`)
	case r.URL.Path == "/v1/status":
		fmt.Fprint(w, `{"name":"s1","id":"s1","cluster":"c","host":"far.invalid","ready":true,"filtered":true}`)
	case r.URL.Path == "/v1/service":
		fmt.Fprint(w, `{"lock":"open","job":"open","running":1,"holds":1}`)
	case q.Get("user") == "failing":
		fmt.Fprint(w, `{"jobs":[{"lock":"open","open_failures":1}],"recorded":true,"filtered":true}`)
	default:
		fmt.Fprintf(w, `{"jobs":[{"lock":"open"}],"recorded":true,"filtered":%v}`, q.Get("lock") == "")
	}
}

func TestFilteredViewIsNeverSilentForRoot(t *testing.T) {
	addr := serve(t, http.HandlerFunc(ruledNode))
	const demoted = `root cannot use the admin socket: .*no lockerd listens.*\n$`
	for _, c := range []struct {
		root      bool
		args      string
		code      int
		out, errs string
	}{
		{true, "jobs --check", 69, `^$`, `^lockctl: lock rules may hide some jobs, because ` + demoted},
		{true, "jobs --check --quiet", 69, `^$`, demoted},
		{true, "jobs --check --json", 69, `^$`, demoted},
		{true, "jobs --check --user failing", 1, `^NOT OK`, demoted},
		{true, "jobs --check --lock hidden", 69, `^$`, `^lockctl: .*a lock rule forbids it .*` + demoted},
		{true, "expect hidden", 69, `^$`, `^lockctl: .*a lock rule forbids it .*` + demoted},
		{true, "jobs --check --lock open --quiet", 0, `^$`, `^$`},
		{true, "expect open --quiet", 0, `^$`, `^$`},
		{true, "jobs", 0, `open`, demoted},
		{true, "jobs --lock hidden", 1, `^$`, `^lockctl: refused: a lock rule forbids it .*` + demoted},
		{true, "locks", 0, ``, `^lockctl: warning: lock rules may hide some locks, because ` + demoted},
		{false, "jobs --check", 0, `^OK`, `^lockctl: lock rules may hide some jobs from you.*\n$`},
		{false, "jobs --check --quiet", 0, `^$`, `^$`},
		{false, "jobs --check --lock hidden", 1, `^$`, `forbids it\n$`},
		{false, "expect hidden", 1, `^$`, `forbids it\n$`},
		{false, "locks", 0, ``, `^$`},
	} {
		runAs(t, c.root, filepath.Join(t.TempDir(), "none"))
		code, out, errs := lockctl(t, addr, c.args)
		if code != c.code || !regexp.MustCompile(c.out).MatchString(out) || !regexp.MustCompile(c.errs).MatchString(errs) {
			t.Errorf("%s, as root %v: got %d, %q, %q; want %d, %q, %q", c.args, c.root, code, out, errs, c.code, c.out, c.errs)
		}
	}
}

func TestCommandGoesOnlyToAnAdminSocketOfItsCluster(t *testing.T) {
	for _, c := range []struct {
		named, local string // the clusters of the node at --addr, and of the socket
		wantSocket   bool
	}{
		{"a", "a", true},
		{"a", "b", false},
		{"a", "", false},
		{"", "", false},
	} {
		for _, args := range []string{"transfer", "break db"} {
			var atPort, atSocket atomic.Bool
			node := func(id, cluster string, changed *atomic.Bool) http.HandlerFunc {
				return func(w http.ResponseWriter, r *http.Request) {
					if r.Method != http.MethodGet {
						changed.Store(true)
					}
					fmt.Fprintf(w, `{"id":%q,"cluster":%q,"host":%q}`, id, cluster, locker.FQDN())
				}
			}
			go http.Serve(listenAsAgent(t), node("w1", c.local, &atSocket))
			_, _, errs := lockctl(t, serve(t, node("s1", c.named, &atPort)), args)
			if atSocket.Load() != c.wantSocket || atPort.Load() == c.wantSocket {
				t.Errorf("%s, %+v: sent to the socket: %v, to the port: %v; printed %q", args, c, atSocket.Load(), atPort.Load(), errs)
			}
		}
	}
}

func listenAsAgent(t *testing.T) net.Listener {
	ln, err := net.Listen("unix", filepath.Join(t.TempDir(), "a"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	runAs(t, true, ln.Addr().String())
	return ln
}

func TestRootWaitsForADistantLeader(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		alive := func(ctx context.Context) error { return ctxtime.Sleep(ctx, hungTime/2) }
		status := func(ctx context.Context) (api.Status, error) {
			return api.Status{ID: "w1"}, ctxtime.Sleep(ctx, 10*hungTime)
		}
		got, err := askIfAlive(t.Context(), alive, status, hungTime)
		if err != nil || got.ID != "w1" {
			t.Errorf("got the node %q and the error %v, want w1", got.ID, err)
		}
	})
}

func TestRootIsToldOfAHungAgent(t *testing.T) {
	listenAsAgent(t)
	code, _, errs := lockctl(t, serve(t, &fake{code: 200, body: `{"id":"s1","host":"far.invalid"}`}), "locks")
	if want := `^lockctl: warning: .*an ordinary user's rights.*timeout after 400ms\n$`; code != 0 || !regexp.MustCompile(want).MatchString(errs) {
		t.Errorf("got %d, %q; want 0, %q", code, errs, want)
	}
}

package console_test

import (
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/console/consoletest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
)

func (s site) run(a schema.Acquire, took time.Duration, status uint8) {
	fence := s.Apply(a).Fence
	s.Advance(took)
	s.Apply(schema.Release{Fence: fence, Exit: schema.Exited(status)})
}

func TestTimelineHasALaneForEachSlot(t *testing.T) {
	s := serve(t)
	s.Backdate(5 * time.Hour)
	slots := func(owner string, n uint32) schema.Acquire {
		return schema.Acquire{Owner: owner, Locks: []string{"gpu"}, Mode: schema.Slots, Slots: 4, Extras: schema.Extras{Terms: &schema.Terms{Take: n}}}
	}
	s.Apply(slots("alice", 1))
	s.run(slots("bob", 2), time.Hour, 3)
	const page, failed = "/console/lock?name=gpu", `<rect class="failed"`
	s.check(page, "", "1 of 4 slots", `"tag">slot 0<`, "<span>slot 0", `<rect class="running"`, "alice", "<span>slot 1", failed, "<span>slot 2", failed, "bob", "exit 3", "<span>slot 3", "!slot 4", "!Gap")
	s.check(page+"&last=1h", "", "alice", "!bob")
	s.SkipEntries()
	s.await(page, "", "Gap until")

	w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "http://127.0.0.1"+page, nil)
	r.Header.Set("Time-Zone", "Asia/Tokyo")
	if s.web.Config.Handler.ServeHTTP(w, r); !strings.Contains(w.Body.String(), "Times are in JST") {
		t.Errorf("the page ignores the browser's time zone:\n%s", w.Body)
	}
}

func TestOneFailureShowsAmongThousandsOfRuns(t *testing.T) {
	s := serve(t)
	s.Backdate(time.Hour)
	for i := range 2000 {
		s.run(schema.Acquire{Owner: "ci", Locks: []string{"a"}}, time.Second, uint8(1-min(i, 1)))
	}
	s.await("/console/lock?name=a", "", `<rect class="failed"`)
	s.await("/console/lock?name=a", "", "1999 holds")
	s.await("/console/lock?name=a&show=failed", "", "exit 1</a></td>")
}

func TestLocksAreSortedAndBrowsedByPrefix(t *testing.T) {
	s := serve(t)
	s.run(schema.Acquire{Owner: "x", Locks: []string{"db/eu/free"}}, 0, 0)
	for i := range 60 {
		s.Take(fmt.Sprint("h_1_user", 99-i), "h", 1, fmt.Sprintf("db/eu/%02d", i))
		s.Advance(time.Second)
	}
	s.Take("zoe", "h", 1, "web")
	s.check("/console/search", "", `href="?prefix=db%2F"`, ">db/eu/00<", "1 to 50 of 61", "!>web<")
	s.check("/console/search?sort=newest", "", ">web<", ">db/eu/59<")
	s.check("/console/search?prefix=db/&sort=user", "", "?prefix=db%2Feu%2F&amp;sort=user", ">user40<", ">user41<", "1 to 50 of 60")
	s.await("/console/search?prefix=db/", "", ">db/eu/free<")
}

func TestLockRulesHideHistoryAndMetrics(t *testing.T) {
	s := serve(t, access.Rule{Prefix: "hr/", List: []string{"role:reader"}})
	for _, lock := range []string{"hr/secret", "open", "open"} {
		s.run(schema.Acquire{Owner: "bob", Locks: []string{lock}, Extras: schema.Extras{Once: 1000}}, time.Minute, 0)
	}
	s.Take("secret", "h", 1, "hr/b", "open")
	for _, path := range []string{"/v1/history", "/v1/history?lock=open", "/v1/history?prefix=h", "/v1/usage?lock=open", "/metrics"} {
		s.check(path, s.Token(keys.Reader), "secret")
		s.check(path, "", "!secret")
	}
	s.check("/metrics", "", `hold_seconds_bucket{le="10"} 0`, "hold_seconds_count 3", "once_omitted 1", `once_period_seconds{lock="open"} 60`)
	for path, want := range map[string]int{
		"usage?lock=hr/secret": 403, "history?lock=hr/secret": 403, "usage": 400, "history?cursor=1": 400, "history?since=7d": 400, "history?limit=10001": 400,
	} {
		if code, body := s.get("/v1/"+path, ""); code != want {
			t.Errorf("%s: got %d %s, want %d", path, code, body, want)
		}
	}
}

func TestMetricsNameNoLocksToStrangers(t *testing.T) {
	for _, c := range []struct {
		host           string
		private, named bool
	}{{"127.0.0.1", false, true}, {"127.0.0.1", true, false}, {"www.example.com", false, false}} {
		n, w := consoletest.NewWith(t, access.Config{HTTPPrivate: c.private}), httptest.NewRecorder()
		site{Node: n}.run(schema.Acquire{Owner: "bob", Locks: []string{"nightly"}, Extras: schema.Extras{Once: 1000}}, 0, 0)
		n.Server().Config.Handler.ServeHTTP(w, httptest.NewRequest("GET", "http://"+c.host+"/metrics", nil))
		if named := strings.Contains(w.Body.String(), "nightly"); w.Code != 200 || named != c.named {
			t.Errorf("%+v: got %d, and named is %v", c, w.Code, named)
		}
	}
}

package console_test

import (
	"fmt"
	"html"
	"maps"
	"math/rand/v2"
	"net/url"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/console/consoletest"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/cluster/internal/question"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

var nextLink = regexp.MustCompile(`href="([^"]*)" rel="next"`)

// allPages returns each match of a pattern, on a page and on all its next pages.
func (s site) allPages(path, pattern string) (found [][]string) {
	s.t.Helper()
	var earlier [][]string
	for i := range 100 {
		_, body := s.get(path, "")
		rows := regexp.MustCompile(pattern).FindAllStringSubmatch(body, -1)
		if i > 0 {
			s.checkPrevious(path, body, pattern, earlier)
		}
		found, earlier = append(found, rows...), rows
		next := nextLink.FindStringSubmatch(body)
		if next == nil {
			return found
		}
		path, _, _ = strings.Cut(path, "?")
		path += html.UnescapeString(next[1])
	}
	s.t.Fatalf("%s has no last page", path)
	return nil
}

// checkPrevious checks that a later page leads back to the page before it, which had these matches.
func (s site) checkPrevious(path, body, pattern string, want [][]string) {
	s.t.Helper()
	link := regexp.MustCompile(`href="([^"]*)" rel="prev"`).FindStringSubmatch(body)
	if link == nil {
		s.t.Fatalf("%s has no previous page", path)
	}
	base, _, _ := strings.Cut(path, "?")
	_, body = s.get(base+html.UnescapeString(link[1]), "")
	if got := regexp.MustCompile(pattern).FindAllStringSubmatch(body, -1); len(got) != len(want) || len(got) > 0 && got[0][0] != want[0][0] {
		s.t.Errorf("the page before %s has %q, want %q", path, got, want)
	}
}

// checkRows checks that the pages have so many different matches, and none twice.
func (s site) checkRows(path, pattern string, want int) {
	s.t.Helper()
	found, distinct := s.allPages(path, pattern), make(map[string]bool)
	for _, m := range found {
		distinct[m[0]] = true
	}
	if len(found) != want || len(distinct) != want {
		s.t.Errorf("%s: got %d rows, of which %d differ, want %d", path, len(found), len(distinct), want)
	}
}

// follow returns the path of the first link that matches.
func (s site) follow(path, pattern string) string {
	s.t.Helper()
	_, body := s.get(path, "")
	m := regexp.MustCompile(`href="\.\.(/console/job\?[^"]*)"` + pattern).FindStringSubmatch(body)
	if m == nil {
		s.t.Fatalf("%s has no link %s:\n%s", path, pattern, body)
	}
	return html.UnescapeString(m[1])
}

func namedCall(lock, job string) schema.Acquire {
	a := schema.Acquire{Owner: "w1_7_ann", Locks: []string{lock}, Block: true, Process: schema.Process{Host: "w1", PID: 7}}
	a.Record, a.Command, a.Job.Reports, a.Call = true, "work", true, schema.Call{Name: job, Digest: 1}
	return a
}

func (s site) runNamed(lock, job string, status uint8) {
	a := namedCall(lock, job)
	s.Apply(schema.Release{Owner: a.Owner, Locks: a.Locks, Fence: s.Apply(a).Fence, Exit: schema.Exited(status)})
}

func (s site) queueFor(user string, pid int, choice schema.Choice, take uint32, locks ...string) {
	a := schema.Acquire{Owner: fmt.Sprintf("w%d_%d_%s", pid%3, pid, user), Locks: locks, Choice: choice, Block: true}
	a.Process, a.Terms = schema.Process{Host: fmt.Sprint("w", pid%3), PID: int32(pid)}, &schema.Terms{Take: take}
	s.Apply(a)
}

// reasons returns the reason of each waiter on the pages, by owner.
func (s site) reasons(path string) map[string]string {
	got := make(map[string]string)
	for _, m := range s.allPages(path, `(?m)<b title="(w\d_\d+_\w+)">((?:[^<]|<[^b])*?)(?:data-label="Has waited"|>has waited)`) {
		_, why, _ := strings.Cut(m[2], `<span class="tag why">`)
		why, _, _ = strings.Cut(why, "<")
		got[m[1]] = html.UnescapeString(why)
	}
	return got
}

func TestAWaiterHasOneReasonEverywhere(t *testing.T) {
	causes := make(map[string]bool)
	for seed := range uint64(12) {
		n, random := consoletest.New(t), rand.New(rand.NewPCG(seed, 0))
		s := site{n, t, n.Server()}
		s.web.Start()
		s.Apply(schema.SetSlots{Lock: "p", Count: 4, Fair: seed%2 == 0, PerUser: uint32(seed % 3 * 2)})
		s.Apply(schema.SetSlots{Lock: "q", Count: 2})
		for pid := 1; pid <= 70; pid++ {
			locks := [][]string{{"p"}, {"p"}, {"q"}, {"p", "q"}}[random.IntN(4)]
			s.queueFor([]string{"ann", "ann", "bob"}[random.IntN(3)], pid, schema.Choice(random.IntN(2)), 1+random.Uint32N(2), locks...)
		}
		for _, stop := range []schema.Command{
			schema.Pause{Scope: schema.ScopeHost, Name: "w1", By: "eve", Reason: "new disk"},
			schema.Pause{Scope: schema.ScopeLock, Name: "q", By: "eve", Reason: "audit"},
			schema.PauseSlots{PoolSlots: schema.PoolSlots{Lock: "p", Slots: []uint32{0, 1, 2}}, By: "eve", Reason: "broken"},
			schema.NoteElsewhere{Lock: "q", Slots: 1, For: 60_000},
		} {
			if random.IntN(3) == 0 {
				s.Apply(stop)
			}
		}
		listed, err := s.Inquire(t.Context(), question.Question{Topic: question.Locks})
		nodetest.Must(t, err)
		pages := make(map[string]map[string]string)
		for _, w := range listed.Locks.Waiters {
			lock := w.Locks[random.IntN(len(w.Locks))]
			why, err := s.Why(t.Context(), lock, w.Owner)
			nodetest.Must(t, err)
			var own api.Waiter
			for _, v := range why.Waiters {
				if v.Owner == w.Owner {
					own = v
				}
			}
			want := explain.WaitReason(own)
			if got := explain.WaitReason(w); got != want {
				t.Fatalf("seed %d, %s: the list of locks says %q, and why says %q", seed, w.Owner, got, want)
			}
			for _, path := range []string{"/console/lock?name=" + lock, "/console/pools?pool=" + lock, "/console/search", "/console/host?name=" + w.Host} {
				if pages[path] == nil {
					pages[path] = s.reasons(path)
				}
				if got, shown := pages[path][w.Owner]; !shown || got != want {
					t.Fatalf("seed %d, %s: %s says %q (shown: %v), and why says %q", seed, w.Owner, path, got, shown, want)
				}
			}
			if w.Delay != nil {
				causes[w.Delay.Cause] = true
			}
		}
	}
	for _, cause := range []string{api.DelayDrain, api.DelayPause, api.DelayStoppedSlots, api.DelayOutside, api.DelayCap, api.DelayDeferred} {
		if !causes[cause] {
			t.Errorf("no waiter has had the cause %s", cause)
		}
	}
}

func TestReasonsNameTheCauseItsAuthorAndTheirReason(t *testing.T) {
	s := serve(t)
	s.Apply(schema.SetSlots{Lock: "p", Count: 8, Fair: true, PerUser: 2})
	for pid := range 62 {
		s.queueFor("ann", pid+1, schema.All, 1, "p")
	}
	atCap := slices.DeleteFunc(slices.Collect(maps.Values(s.reasons("/console/lock?name=p"))), func(r string) bool { return r != "at the cap" })
	if len(atCap) != 60 {
		t.Errorf("%d waiters are at the cap, want 60", len(atCap))
	}
	s.check("/", "", "first: ann", "at the cap")
	s.check("/console/pools", "", "!deferred")
	s.Apply(schema.Pause{Scope: schema.ScopeLock, Name: "p", By: "eve", Reason: "audit"})
	s.Apply(schema.Pause{Scope: schema.ScopeHost, Name: "w1", By: "joe", Reason: "new disk"})
	s.check("/console/search?q=ann", "", "eve has paused the lock p (audit)", "passed over: joe has drained the host w1 (new disk)", "!at the cap")
}

func TestAHistoryOfThirtyDaysCanBeReadAndSearched(t *testing.T) {
	s := serve(t)
	s.Backdate(30*24*time.Hour - time.Hour)
	s.runNamed("ancient", "Archive", 0)
	for i := range 400 {
		s.runNamed("db", []string{"import", "export"}[i%2], uint8(i%4/3))
		if i%4 == 3 { // the fake node keeps only a few hundred blocks of records
			s.Advance(4 * 107 * time.Minute)
		}
	}
	const page, run = "/console/lock?name=db&last=30d", `fence=\d+"[^>]* title="Show the`
	s.checkRows(page, run, 400)
	s.checkRows(page+"&job=+IMP+", run, 200)
	s.checkRows(page+"&show=failed", run, 100)
	at := func(hours time.Duration) string {
		return url.QueryEscape(time.Now().Add(-hours * time.Hour).Format("2006-01-02T15:04"))
	}
	s.checkRows(page+"&since="+at(507)+"&until="+at(400), run, 60)
	s.check(page+"&job=import&show=failed", "", `name="show" value="failed"`, "No record in this time matches")
	s.check(page+"&since=soon&before=x&waiters=-5", "", "Filter</button>", "The filter ignores soon")
	s.check(page+"&since="+at(1)+"&until="+at(900), "", "No records in this time")
	s.check("/console/search?q=ANCI", "", "used earlier", ">ancient<", "job Archive")
	s.checkRows("/console/search?q=ann", run, 401)
}

func TestHiddenRecordsFillNoPage(t *testing.T) {
	s := serve(t, access.Rule{Prefix: "secret/", List: []string{}})
	s.runNamed("open", "", 0)
	for range 60 {
		s.runNamed("secret/merger", "", 0)
	}
	s.check("/console/search?q=merg", "", "!Next page")
	s.check("/console/search?q=ann", "", `title="Show the`, "!Next page", "!merger")
}

func TestEveryJobCanBeReachedAndFiltered(t *testing.T) {
	s := serve(t)
	for i := range 780 {
		s.runNamed(fmt.Sprintf("ci/Build-%03d", i), "", uint8(min(i%3, 1)))
	}
	const row = `title="ci/Build-\d+"`
	s.checkRows("/console/jobs", row, 780)
	s.checkRows("/console/jobs?show=failed", row, 520)
	s.checkRows("/console/jobs?prefix=+uILD-77+", row, 10)
	s.check("/console/jobs?prefix=nothing&show=failed", "", `name="show" value="failed"`, `No failed job has "nothing"`)
}

func TestSearchFindsTheUserThatARowShows(t *testing.T) {
	s := serve(t)
	a := namedCall("db", "")
	a.Owner, a.User = "deploy", "carol"
	s.Apply(a)
	for _, text := range []string{"Carol", "carol+on+w1+pid+7"} {
		s.check("/console/search?q="+text, "", `class="holds"`, ">carol<")
	}
}

func TestALinkOpensTheRunThatItNames(t *testing.T) {
	s := serve(t)
	s.runNamed("db", "import", 3)
	s.runNamed("db", "export", 0)
	for _, path := range []string{"/console/search?q=import", "/console/jobs?prefix=import"} {
		s.check(s.follow(path, ` title="db"`), "", `id="output"`, "exit 3", "job import", "!job export")
	}
	_, body := s.get("/console/jobs?prefix=import", "")
	if n := strings.Count(body, ">exit 3<"); n != 1 {
		t.Errorf("the failure is printed %d times", n)
	}

	s.Take("w2_8_bob", "w2", 8, "db")
	late := namedCall("db", "report")
	s.Apply(late.GiveUp(schema.Ask{Node: 1, Seq: 999}, 2000))
	s.Apply(schema.Release{Owner: "w2_8_bob", Locks: late.Locks})
	s.Advance(time.Second)
	s.runNamed("db", "export", 0)
	for _, path := range []string{"/console/jobs", "/console/lock?name=db"} {
		s.check(s.follow(path, `[^>]*>gave up<`), "", "A call that never started", "gave up", "job report", "there is no output")
	}
}

func TestSentencesNameAWaiterAsItsRowDoes(t *testing.T) {
	s := serve(t)
	s.Apply(schema.SetSlots{Lock: "p", Count: 2})
	s.queueFor("ann", 3, schema.All, 1, "p")
	s.queueFor("bob", 4, schema.All, 2, "p")
	s.check("/console/lock?name=p", "", "1 idle slot is kept for bob on w1 pid 4")
}

// The test is not parallel, because it counts the allocations of the process.
func TestCostOfAPageDoesNotGrowWithTheTable(t *testing.T) {
	n := consoletest.New(t)
	s, holds := site{n, t, n.Server()}, 0
	s.web.Start()
	const requests = 20 // one of them may fill the sync.Pool of another processor, which costs more than a small page
	type cost struct{ size, memory int }
	measure := func(size int) map[string]cost {
		for ; holds < size; holds++ {
			s.Take(fmt.Sprint("w1_", holds, "_ann"), "w1", int32(holds+1), fmt.Sprint("lock", holds))
			s.runNamed("db", "import", 0)
		}
		costs := make(map[string]cost)
		for _, path := range []string{"/", "/console/search", "/console/host?name=w1", "/console/jobs", "/console/lock?name=lock1", "/console/job?name=lock1"} {
			_, body := s.get(path, "") // the index of jobs catches up
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			for range requests {
				s.get(path, "")
			}
			runtime.ReadMemStats(&after)
			costs[path] = cost{len(body), int(after.TotalAlloc-before.TotalAlloc) / requests}
		}
		return costs
	}
	small, large := measure(150), measure(3000)
	for path, c := range large {
		if c.size > small[path].size*5/4 {
			t.Errorf("%s grows from %d to %d bytes", path, small[path].size, c.size)
		}
		if isOfOneLock := strings.Contains(path, "lock1"); isOfOneLock && c.memory > 2*small[path].memory {
			t.Errorf("%s allocates %d bytes instead of %d", path, c.memory, small[path].memory)
		}
	}
}

// A page may keep a pointer to each claim, and the name of each queue. A described row takes about 10,000 bytes.
// The test is not parallel, because it counts the allocations of the process.
func TestAListDescribesOnlyItsPage(t *testing.T) {
	n := consoletest.New(t, access.Rule{Prefix: "secret/", List: []string{}})
	s := site{n, t, n.Server()}
	s.web.Start()
	grow := func(from, to int) {
		for i := from; i < to; i++ {
			s.Take(fmt.Sprint("w1_", i, "_ann"), "w1", int32(i+1), fmt.Sprint("lock", i))
			if i < 100 || i%10 == 0 {
				s.Take(fmt.Sprint("w1_", i, "_bob"), "w1", int32(i+1), fmt.Sprint("lock", i))
			}
		}
	}
	measure := func() map[string]int {
		costs := make(map[string]int)
		for _, path := range []string{
			"/", "/?queues=30", "/console/search?sort=user&holds=50", "/console/hosts", "/console/host?name=w1",
			"/console/host?name=w1&holds=99999", "/console/pools", "/console/graph",
		} {
			s.get(path, "") // the index of jobs catches up
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			s.get(path, "")
			runtime.ReadMemStats(&after)
			costs[path] = int(after.TotalAlloc - before.TotalAlloc)
		}
		return costs
	}
	const few, many, mostPerLock = 500, 5500, 120
	grow(0, few)
	small := measure()
	grow(few, many)
	for path, large := range measure() {
		if perLock := (large - small[path]) / (many - few); perLock > mostPerLock {
			t.Errorf("%s allocates %d bytes for each further lock, want at most %d", path, perLock, mostPerLock)
		}
	}
}

func TestEveryVisibleHoldAndQueueIsOnOnePage(t *testing.T) {
	s := serve(t, access.Rule{Prefix: "secret/", List: []string{}})
	for i := range 230 {
		for _, lock := range []string{fmt.Sprint("open/", i), fmt.Sprint("secret/", i)} {
			s.Take("ann", "w1", 1, lock)
			if i < 40 {
				s.Take("bob", "w2", 2, lock)
			}
		}
	}
	for _, path := range []string{"/console/host?name=w1", "/console/host?name=w1&sort=user"} { // all rows have the same user
		s.checkRows(path, `title="\w+/\d+"`, 230)
	}
	s.checkRows("/", `title="\w+/\d+">[^<]*</a></td>\s*<td class="n" data-label="Longest wait"`, 40)
	s.check("/", "", "1 to 15 of 40", "And 220 more", "!secret")
	s.check("/console/search", "", `class="tag dim">230<`, "1 to 50 of 230", "!secret")
}

func TestAStopThatSparesAStepIsNotItsReason(t *testing.T) {
	s := serve(t)
	s.Take("other", "w2", 1, "lic")
	job := schema.Acquire{Owner: "job", ID: schema.RequestID{1}, Locks: []string{"nightly"}, Process: schema.Process{Host: "w1", PID: 2}}
	step := schema.Acquire{Owner: "w1_3_ann", Locks: []string{"lic"}, Block: true, Process: schema.Process{Host: "w1", PID: 3}}
	step.Inside = []schema.Outer{{Fence: s.Apply(job).Fence, ID: job.ID}}
	s.Apply(step)
	s.Take("w2_4_bob", "w2", 4, "lic")
	s.Apply(schema.Pause{Scope: schema.ScopeHost, Name: "w1", By: "eve"})
	s.Apply(schema.Pause{Scope: schema.ScopePrefix, By: "eve"})
	want := map[string]string{"w1_3_ann": "", "w2_4_bob": "eve has paused all locks"}
	if got := s.reasons("/console/lock?name=lic"); !maps.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestHistoryNamesItsBeginningOnlyWhereItBegins(t *testing.T) {
	s := serve(t)
	s.Backdate(10 * time.Hour)
	s.runNamed("db", "import", 0)
	s.Advance(9 * time.Hour)
	s.runNamed("db", "import", 0)
	at := func(hours time.Duration) string { return time.Now().Add(hours * time.Hour).Format("2006-01-02T15:04") }
	const page, begins = "/console/lock?name=db&since=", "Nothing is known of this period before"
	s.check(page+at(-5), "", "!"+begins, "!is empty")
	s.check(page+at(5), "", "!"+begins, "Filter</button>", "The period is empty")
	s.check(page+at(-2)+"&until="+at(-4), "", "!"+begins, "Filter</button>", "The period is empty")
	s.check(page+at(-20), "", begins)
}

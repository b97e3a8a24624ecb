// Package browsertest tests the console in a real Chromium.
package browsertest

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/console/consoletest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// patience is how long a test waits for a condition. Only a failing test waits that long.
const patience = 2 * time.Minute

func TestConsoleInChromium(t *testing.T) {
	browser := startChromium(t)
	for _, c := range []struct {
		name string
		run  func(*tab)
	}{
		{"GrantAppearsWithinASecond", grantAppearsWithinASecond},
		{"MarkupStaysText", markupStaysText},
		{"TenThousandLocksMakeSmallPages", tenThousandLocksMakeSmallPages},
		{"AdministratorActs", administratorActs},
		{"VisitorOfAPrivatePortSignsIn", visitorOfAPrivatePortSignsIn},
		{"LostNodeTurnsRed", lostNodeTurnsRed},
		{"WorksWithoutScript", worksWithoutScript},
		{"FitsAPhone", fitsAPhone},
		{"BannersLeaveAPhoneToThePage", bannersLeaveAPhoneToThePage},
		{"EachActionKeepsItsResultInView", eachActionKeepsItsResultInView},
		{"FullPoolAgreesWithLockctl", fullPoolAgreesWithLockctl},
		{"LoneWaiterHearsOfNoRoom", loneWaiterHearsOfNoRoom},
		{"SearchAndFilterFindJobNames", searchAndFilterFindJobNames},
		{"FailedRowLeadsToTheEndOfItsOutput", failedRowLeadsToTheEndOfItsOutput},
		{"FocusStaysWithItsHold", focusStaysWithItsHold},
		{"ReloadedPageRecovers", reloadedPageRecovers},
		{"NoticeOfALostNodeStaysInView", noticeOfALostNodeStaysInView},
		{"LongNamesKeepTheLayout", longNamesKeepTheLayout},
		{"DismissClosesWhatItsDialogLists", dismissClosesWhatItsDialogLists},
		{"BreakReportsEachLock", breakReportsEachLock},
		{"ListsStayInView", listsStayInView},
		{"PagesSayWhatHoldsJobsBack", pagesSayWhatHoldsJobsBack},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := newTab(t, browser)
			defer b.do(chromedp.Navigate("about:blank"))
			defer eval[bool](b, `location.protocol === "http:" && localStorage.clear(), true`) // a later node may get the same port
			c.run(b)
		})
	}
	if *pictures != "" {
		t.Run("Pictures", func(t *testing.T) { takePictures(t, browser) })
	}
}

func startChromium(t testing.TB, more ...chromedp.ExecAllocatorOption) context.Context {
	path, err := exec.LookPath("chromium")
	if err != nil {
		path, err = exec.LookPath("chromium-browser")
	}
	if err != nil && os.Getenv("LOCKERD_REQUIRE_CHROMIUM") == "1" {
		t.Fatal("LOCKERD_REQUIRE_CHROMIUM is set, but chromium is not in $PATH: install it")
	} else if err != nil {
		t.Skip("chromium is not in $PATH: install it to test the console in a browser")
	}
	options := append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.ExecPath(path), chromedp.DisableGPU, chromedp.WSURLReadTimeout(patience),
		chromedp.Flag("disable-lcd-text", true), chromedp.Flag("hide-scrollbars", true), // for the pictures
		// Chromium must talk only to the test's servers.
		chromedp.Flag("disable-background-networking", true),
		chromedp.Flag("disable-component-update", true),
		chromedp.Flag("disable-quic", true),
		chromedp.Flag("no-proxy-server", true),
		chromedp.Flag("host-resolver-rules", "MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"),
	)
	ctx, stop := chromedp.NewExecAllocator(context.Background(), append(options, more...)...)
	t.Cleanup(stop)
	ctx, closeTab := chromedp.NewContext(ctx)
	t.Cleanup(closeTab)
	if err := chromedp.Do(ctx); err != nil {
		t.Fatalf("cannot start %s: %v", path, err)
	}
	return ctx
}

// proxyPath is where the tests serve the console, as a reverse proxy would.
const proxyPath = "/ops/lockerd"

// tab is the browser's tab, with a node of its own.
type tab struct {
	*consoletest.Node
	t   testing.TB
	ctx context.Context
	url string

	loads   atomic.Int64 // number of requests for the page "/"
	down    atomic.Bool  // the node closes every connection
	visitor atomic.Bool  // requests have the header of a proxy
	resumed atomic.Value // the body of POST /v1/resume
}

func newTab(t testing.TB, browser context.Context) *tab {
	b := &tab{Node: consoletest.NewWith(t, access.Config{HTTPPrivate: true}), t: t, ctx: browser}
	s := b.Server()
	port := s.Config.Handler
	s.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case b.down.Load():
			panic(http.ErrAbortHandler)
		case r.URL.Path == "/v1/resume":
			body, _ := io.ReadAll(r.Body)
			b.resumed.Store(string(body))
			return
		case r.URL.Path == "/":
			b.loads.Add(1)
		}
		if b.visitor.Load() {
			r.Header.Set("Via", "1.1 proxy")
		}
		port.ServeHTTP(w, r)
	})
	s.Config.Handler = http.StripPrefix(proxyPath, s.Config.Handler)
	s.Start()
	b.url = s.URL + proxyPath
	b.until("the recorder runs", b.Events.Watched)
	return b
}

func run[T any](b *tab, a chromedp.Action[T]) T {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.ctx, patience)
	defer cancel()
	v, err := chromedp.Run(ctx, a)
	if err != nil {
		b.t.Fatal(err)
	}
	return v
}

func eval[T any](b *tab, script string) T {
	b.t.Helper()
	return run(b, chromedp.Evaluate[T](script, chromedp.EvalAwaitPromise))
}

func (b *tab) do(steps ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	run(b, chromedp.Steps(steps...))
}

func (b *tab) open(path string) { b.t.Helper(); b.do(chromedp.Navigate(b.url + path)) }

func (b *tab) until(what string, ok func() bool) {
	b.t.Helper()
	testwait.Pace{Limit: patience, Every: 20 * time.Millisecond}.Until(b.t, what, ok)
}

func (b *tab) shows(text string) bool {
	b.t.Helper()
	return eval[bool](b, fmt.Sprintf("document.body.innerText.includes(%q)", text))
}

func (b *tab) await(text string) {
	b.t.Helper()
	b.until("the page shows "+text, func() bool { return b.shows(text) })
}

// awaitAcrossLoads is await for a page that loads another one. It returns the page's text.
func (b *tab) awaitAcrossLoads(text string) (page string) {
	b.t.Helper()
	b.until("the page shows "+text, func() bool {
		ctx, cancel := context.WithTimeout(b.ctx, patience)
		defer cancel()
		// Ignore the error: the call fails if the page is replaced at this moment.
		page, _ = chromedp.Run(ctx, chromedp.Evaluate[string](`document.readyState === "complete" ? document.body.innerText : ""`))
		return strings.Contains(page, text)
	})
	return page
}

func (b *tab) awaitGone(text string) {
	b.t.Helper()
	b.until("the page no longer shows "+text, func() bool { return !b.shows(text) })
}

// click clicks by script, not at coordinates: an update of the page could move the element.
func (b *tab) click(selector string) {
	b.t.Helper()
	eval[bool](b, fmt.Sprintf("document.querySelector(%q).click(), true", selector))
}

func (b *tab) signIn(token string) {
	b.t.Helper()
	b.click("#session")
	b.do(chromedp.SetValue(chromedp.ID("token"), token))
	b.click("#sign-in button")
}

// bestOf repeats a measurement until it is within the limit. A stalled machine spoils some
// tries, but slow code spoils all of them.
func (b *tab) bestOf(what string, limit time.Duration, measure func(try int) time.Duration) {
	b.t.Helper()
	var all []time.Duration
	for end := time.Now().Add(patience); time.Now().Before(end) || len(all) < 10; {
		took := measure(len(all))
		if all = append(all, took); took <= limit {
			b.t.Logf("%s: %v", what, all)
			return
		}
	}
	b.t.Fatalf("%s: took %v, want at most %v once", what, all, limit)
}

// timeGrant returns how long a new hold takes to appear.
func (b *tab) timeGrant(try int) time.Duration {
	name, began := fmt.Sprintf("fresh(%d)", try), time.Now()
	b.Take("alice", "farm1", 1, name)
	b.await(name)
	return time.Since(began)
}

// The page must learn of a grant from the stream, not by polling. Each try begins right after an
// update, so slow polling fails every try. Fast polling fails the last check, that an idle page
// makes no requests.
func grantAppearsWithinASecond(b *tab) {
	b.open("/")
	b.timeGrant(-2) // the stream's first line may cause this update
	b.timeGrant(-1)
	b.bestOf("a grant appears", time.Second, b.timeGrant)

	b.until("the idle page makes no request for 1.5 s", func() bool {
		before := b.loads.Load()
		time.Sleep(1500 * time.Millisecond)
		return b.loads.Load() == before
	})
}

func markupStaysText(b *tab) {
	const markup = `"'></title></text></svg><img/src=x/onerror=window.hit=1><script>window.hit=1</script>`
	check := func() {
		b.t.Helper()
		if eval[bool](b, `!!window.hit || !!document.querySelector("img, body script, [onerror]")`) {
			b.t.Fatalf("markup became elements: %s", eval[string](b, "document.body.outerHTML"))
		}
	}
	b.open("/")
	b.signIn(b.Token(keys.Admin))
	b.await("Signed in")
	b.With(func(f *consoletest.Facts) {
		f.Status.Problems = []api.Problem{{Severity: api.Warning, Text: markup, Do: markup}}
		f.Members = []api.Member{{Name: markup, ID: "9", Note: markup}}
		f.Orders = []api.OrderInfo{{ID: 1, Action: markup, By: markup, Nodes: []api.OrderNode{{Node: markup, Text: markup}}}}
		f.Commands = map[int32]string{1: markup}
	})
	b.Apply(schema.SetSlots{Lock: markup, Count: 1})
	b.Take(markup, markup, 1, markup)
	b.Take(markup+"2", markup, 2, markup)
	b.Apply(schema.Pause{Scope: schema.ScopeLock, Name: markup, By: markup, Reason: markup})
	b.await("lock " + markup[:18]) // by a live update
	check()
	for _, path := range []string{strings.TrimPrefix(eval[string](b, `document.querySelector("#waits a").href`), b.url), "/console/search?q=%22'%3E%3C/title", "/console/graph", "/console/pools"} {
		b.open(path)
		b.await("Signed in")
		b.await(markup[:18])
		check()
	}
	if eval[bool](b, `document.body.append(Object.assign(document.createElement("script"), {text: "window.hit=1"})), !!window.hit`) {
		b.t.Error("the Content-Security-Policy allows inline script")
	}
}

func (b *tab) takeTenThousandLocks() {
	for i := range 10_000 {
		b.Take(fmt.Sprint("holder", i), "farm1", int32(i+1), fmt.Sprint("lock", i))
		if i%10 == 0 {
			b.Take(fmt.Sprint("waiter", i), "farm2", int32(i+1), fmt.Sprint("lock", i))
		}
	}
}

func tenThousandLocksMakeSmallPages(b *tab) {
	b.takeTenThousandLocks()
	for _, path := range []string{"/console/graph", "/console/search?q=lock", "/"} {
		b.open(path)
		if n := eval[int](b, `document.querySelectorAll("*").length`); n > 1500 {
			b.t.Errorf("%s has %d elements, want at most 1500", path, n)
		}
	}
	b.await("And 9990 more")
	b.bestOf("a grant appears", time.Second, b.timeGrant)
}

// BenchmarkTenThousandLocks measures the longest frame of a page that is updated. Below 100 ms, it feels smooth.
func BenchmarkTenThousandLocks(bench *testing.B) {
	b := newTab(bench, startChromium(bench))
	defer b.do(chromedp.Navigate("about:blank"))
	b.takeTenThousandLocks()
	b.open("/")

	// From here on, the longest waits change all the time.
	ctx, stop := context.WithCancel(context.Background())
	var churn sync.WaitGroup
	defer churn.Wait()
	defer stop()
	churn.Go(func() {
		for i := 0; ctx.Err() == nil; i = (i + 10) % 10_000 {
			name := fmt.Sprint("lock", i)
			b.Apply(schema.Break{Locks: []string{name}, By: "churn"})
			b.Take(fmt.Sprint("next", time.Now().UnixNano()), "farm3", 1, name)
			time.Sleep(5 * time.Millisecond)
		}
	})
	var longest float64
	for bench.Loop() {
		longest = max(longest, eval[float64](b, `new Promise((done) => {
			let updates = 0, longest = 0, last = performance.now();
			const watcher = new MutationObserver(() => updates++);
			watcher.observe(document.getElementById("main"), {subtree: true, childList: true});
			const frame = (ending) => requestAnimationFrame(() => {
				const now = performance.now();
				longest = Math.max(longest, now - last);
				last = now;
				if (!ending) return frame(updates >= 2);
				watcher.disconnect();
				done(longest);
			});
			frame(false);
		})`))
	}
	bench.ReportMetric(longest, "ms-longest-frame")
}

func visitorOfAPrivatePortSignsIn(b *tab) {
	b.visitor.Store(true)
	b.Take("alice", "farm1", 1, "a")
	b.open("/")
	b.await("Sign in with a token")
	b.signIn(b.Token(keys.Reader))
	b.await("alice")
	b.bestOf("a grant appears", time.Second, b.timeGrant)
	b.click("#session")
	b.awaitGone("alice")
}

func administratorActs(b *tab) {
	b.Take("alice", "farm1", 1, "caf\xe9")
	b.Apply(schema.Pause{Scope: schema.ScopeHost, Name: "farm9", By: "ops"})
	b.With(func(f *consoletest.Facts) { f.Orders = []api.OrderInfo{{ID: 7, Action: "fsfreeze"}} })
	b.visitor.Store(true)
	b.open("/")
	b.signIn("wrong")
	b.await("You are not signed in")
	b.await("Sign in")
	if b.shows("Break") {
		b.t.Error("the page has a button without a token")
	}
	b.signIn(b.Token(keys.Admin))
	b.await("Break")
	eval[bool](b, "window.confirm = () => true, true")
	b.click("#holds .action")
	b.awaitGone("alice")
	b.click("#orders .action")
	b.awaitGone("fsfreeze")
	b.click("#pauses .action")
	b.until("the node gets the request to resume", func() bool { return b.resumed.Load() == `{"scope":"host","name":"farm9."}` })
	b.click("#session")
	b.awaitGone("Resume")
}

func lostNodeTurnsRed(b *tab) {
	b.open("/")
	b.timeGrant(0)
	b.down.Store(true)
	b.Take("alice", "farm1", 1, "unseen")
	b.await("does not answer")
	b.down.Store(false)
	b.timeGrant(1)
	b.awaitGone("does not answer")
}

func worksWithoutScript(b *tab) {
	disable := func(off bool) {
		if _, err := chromedp.Call(b.ctx, emulation.SetScriptExecutionDisabled, emulation.SetScriptExecutionDisabledParams{Value: off}); err != nil {
			b.t.Fatal(err)
		}
	}
	disable(true)
	defer disable(false)
	b.Take("alice", "farm1", 1, "nightly")
	b.open("/")
	text := b.awaitAcrossLoads("nightly")
	if !strings.Contains(text, "healthy") || strings.Contains(text, "Sign in") {
		b.t.Errorf("without script, the page shows:\n%s", text)
	}
}

func fitsAPhone(b *tab) {
	long := strings.Repeat("w", 200)
	b.Apply(schema.SetSlots{Lock: long, Count: 2})
	b.Take(long, long, 1, long)
	b.Take("bob", "farm2", 2, long)
	b.do(chromedp.EmulateViewport(360, 640))
	defer b.do(chromedp.ResetViewport())
	for _, path := range []string{"/", "/console/graph", "/console/pools", "/console/lock?name=" + long} {
		b.open(path)
		if width := eval[int](b, "document.documentElement.scrollWidth"); width > 360 {
			b.t.Errorf("%.30s is %d pixels wide, want at most 360", path, width)
		}
	}
}

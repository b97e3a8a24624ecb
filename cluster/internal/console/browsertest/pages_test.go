package browsertest

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/console/consoletest"
	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
)

// jobOf returns the request of a job of ann, who also owns the tokens. Its name may be empty.
func jobOf(lock, name string) schema.Acquire {
	return schema.Acquire{
		Owner: "farm1_1_ann", Locks: []string{lock}, Block: true, Process: schema.Process{Host: "farm1", PID: 1},
		Extras: schema.Extras{Record: true, Command: "work"}, Call: schema.Call{Name: name, Digest: 1},
	}
}

func (b *tab) runJob(a schema.Acquire, output string, status uint8) {
	fence := b.Apply(a).Fence
	b.Apply(schema.Output{Owner: a.Owner, Locks: a.Locks, Fence: fence, Path: "/log", Ended: true, Size: uint64(len(output)), Tail: output})
	b.Advance(time.Second)
	b.Apply(schema.Release{Fence: fence, Exit: schema.Exited(status)})
}

// submit types a text into the form of an input, and waits until the next page shows another text.
func (b *tab) submit(input, text, awaited string) {
	b.t.Helper()
	eval[bool](b, fmt.Sprintf(`{ const input = document.querySelector("input[name=%s]"); input.value = %q; input.form.requestSubmit(); } true`, input, text))
	b.awaitAcrossLoads(awaited)
}

func searchAndFilterFindJobNames(b *tab) {
	b.Backdate(time.Hour)
	b.runJob(jobOf("db", "Nightly-Backup"), "", 0)
	b.runJob(jobOf("db", "vacuum"), "", 3)
	b.runJob(jobOf("web", "deploy"), "", 0)
	b.Apply(jobOf("tape", "weekly-backup"))
	waiter := jobOf("tape", "backup-check")
	waiter.Owner = "farm1_2_ann"
	b.Apply(waiter)
	for input, want := range map[string][]string{
		"q":      {"job Nightly-Backup", "job weekly-backup", "job backup-check"},
		"prefix": {"job Nightly-Backup", "tape", "1 running"},
	} {
		b.open("/console/jobs")
		b.submit(input, "backup", "Jobs with a matching name")
		page := strings.Join(b.texts("main section"), "\n")
		lacks := func(text string) bool { return !strings.Contains(page, text) }
		if slices.ContainsFunc(want, lacks) || !lacks("vacuum") || !lacks("deploy") {
			b.t.Errorf("the input %s should find only %q, but finds:\n%s", input, want, page)
		}
	}
}

// isInView reports whether the user sees the last line of an element's text: it is in the window, and nothing covers or clips it.
func (b *tab) isInView(selector string) bool {
	b.t.Helper()
	return eval[bool](b, fmt.Sprintf(`{
		const element = document.querySelector(%q), range = new Range();
		range.selectNodeContents(element);
		const line = [...range.getClientRects()].findLast((r) => r.width > 0);
		!!line && document.elementFromPoint(line.left + 2, line.bottom - 2) === element;
	}`, selector))
}

func failedRowLeadsToTheEndOfItsOutput(b *tab) {
	b.Backdate(time.Hour)
	b.runJob(jobOf("db", ""), strings.Repeat("row\n", 300)+"disk is full\n", 3)
	b.runJob(jobOf("db", ""), "all is well\n", 0)
	b.do(chromedp.EmulateViewport(360, 640))
	defer b.do(chromedp.ResetViewport())
	b.open("/console/lock?name=db")
	b.signIn(b.Token(keys.Reader)) // so the output comes only with the script's request
	b.await("Signed in")
	b.do(chromedp.Navigate(eval[string](b, `document.querySelector("#history td.bad a").href`)))
	b.await("disk is full")
	b.until("the last line is in view", func() bool { return b.isInView("pre") })

	const position = `scrollY + " " + document.getElementById("tail").scrollTop`
	eval[bool](b, `document.getElementById("tail").scrollTop -= 500, scrollTo(0, 0), true`)
	before := eval[string](b, position)
	b.Apply(jobOf("db", ""))
	b.await("1 running")
	if after := eval[string](b, position); after != before {
		b.t.Errorf("an update has scrolled from %s to %s", before, after)
	}
}

// follow clicks the link with a text, in a part of the page.
func (b *tab) follow(part, text string) {
	b.t.Helper()
	eval[bool](b, fmt.Sprintf(`{
		const link = [...document.querySelectorAll(%q + " a")].find((a) => a.innerText === %q);
		link.scrollIntoView({block: "center"}), link.click(), true;
	}`, part, text))
}

// The viewer is signed in to a private port, so a navigation would begin with an empty page, which has no anchor.
func listsStayInView(b *tab) {
	minute := time.Now().Add(-time.Hour).Truncate(time.Minute)
	b.Backdate(time.Since(minute.Add(41 * time.Second)))
	b.runJob(jobOf("db", "first"), "", 3)
	b.Advance(10 * time.Minute)
	for i := range 110 {
		b.runJob(jobOf("db", fmt.Sprintf("run%03d", i)), "", 0)
	}
	for i := range 60 {
		b.Take(fmt.Sprint("waiter", i), "farm1", int32(i+2), "db")
	}
	b.visitor.Store(true)
	b.open("/console/lock?name=db")
	b.signIn(b.Token(keys.Reader))
	b.await("job run109")
	check := func(step, list, firstRow string) {
		b.t.Helper()
		b.until(step+" shows "+firstRow, func() bool {
			return strings.Contains(strings.Join(b.texts(list+" tbody tr:first-child"), ""), firstRow)
		})
		if !b.isInView(list+" tbody b") || eval[float64](b, "scrollY") == 0 {
			b.t.Fatalf("after %s, the first row is out of view, or the page is at its top", step)
		}
	}
	const history, waiters = "#history", "section:nth-of-type(3)"
	for _, step := range [][3]string{
		{history, "Next page", "run060"},
		{history, "Next page", "run010"},
		{history, "Previous page", "run060"},
		{history, "Previous page", "waiter0"},
		{history, "failed", "job first"},
		{history, "all", "waiter0"},
	} {
		b.follow(step[0], step[1])
		check(step[1], step[0], step[2])
	}
	eval[bool](b, fmt.Sprintf(`{
		const form = document.querySelector(".filter"), at = new Date(%d);
		form.until.value = new Date(at - 60000 * at.getTimezoneOffset()).toISOString().slice(0, 16);
		form.scrollIntoView({block: "center"}), form.requestSubmit(), true;
	}`, minute.UnixMilli()))
	check("a filter up to the minute of the first run", history, "job first")
	eval[bool](b, "history.back(), true")
	check("the browser's Back", history, "waiter0")
	if got := eval[string](b, `document.querySelector(".filter").until.value`); got != "" {
		b.t.Errorf("after Back, the filter still shows %s", got)
	}
	b.follow(waiters, "Next page")
	check("the next page of waiters", waiters, "waiter51")
}

func pagesSayWhatHoldsJobsBack(b *tab) {
	nightly := jobOf("nightly", "")
	nightly.ID = schema.RequestID{1}
	job := schema.Outer{Fence: b.Apply(nightly).Fence, ID: nightly.ID}
	for i, name := range []string{"fetch", "build"} {
		step := jobOf("vcs", name)
		step.Owner, step.Process.PID, step.Inside = fmt.Sprintf("farm1_%d_ann", i+2), int32(i+2), []schema.Outer{job}
		b.Apply(step)
	}
	b.Apply(schema.Pause{Scope: schema.ScopeHost, Name: "farm1", By: "bob@desk", Reason: "new disk"})
	b.Apply(schema.Pause{Scope: schema.ScopeLock, Name: "vcs", By: "cyd@desk", Reason: "upgrade"})
	b.Apply(schema.Pause{Scope: schema.ScopePrefix, Name: "v", By: "dan@desk"})
	stuck := &schema.Hold{Fence: 7, Locks: []string{"archive"}, Process: schema.Process{Host: "farm2"}, Detail: &schema.Detail{Stranded: true}}
	facts := health.Facts{Holds: health.Holds{Findings: []schema.Finding{{Hold: stuck, Standing: schema.StandingStranded, Wanted: true}}}}
	b.With(func(f *consoletest.Facts) {
		f.Status.Problems = slices.DeleteFunc(facts.Problems(), func(p api.Problem) bool { return p.Check != "stuck" })
	})
	b.open("/")
	b.signIn(b.Token(keys.Operator))
	for _, c := range []struct {
		path, part string
		want       []string
	}{
		{"/console/host?name=farm1.example.org", "#stops", []string{"Drained", "bob@desk", "new disk", "Resume"}},
		{"/console/lock?name=vcs", "#stops", []string{"Paused", "cyd@desk", "upgrade", "locks that begin with v", "dan@desk"}},
		{"/console/hosts", "tbody", []string{"drained"}},
		{"/console/jobs", "#verdict a", []string{"archive"}},
		{"/console/graph", ".graph", []string{"nightly", "ann: fetch", "ann: build"}},
	} {
		b.open(c.path)
		b.await("(operator)")
		got := eval[string](b, fmt.Sprintf("document.querySelector(%q).textContent", c.part))
		if slices.ContainsFunc(c.want, func(text string) bool { return !strings.Contains(got, text) }) {
			b.t.Errorf("%s says %q, want %q", c.path, got, c.want)
		}
	}
	// nightly to its holder, that to both steps, one step to vcs, and vcs to the other
	if arrows := len(b.texts(".arrow")); arrows != 5 || b.shows("cycle") {
		b.t.Errorf("the graph has %d arrows, want 5 without a cycle", arrows)
	}
}

func focusStaysWithItsHold(b *tab) {
	b.Take("bob", "farm1", 2, "b")
	b.Take("dan", "farm1", 4, "d")
	b.open("/console/search")
	b.signIn(b.Token(keys.Admin))
	b.await("(admin)")
	eval[bool](b, `document.querySelector(".action").focus(), true`)
	check := func(when, want string) {
		b.t.Helper()
		got, _, _ := strings.Cut(eval[string](b, `document.activeElement.dataset.question ?? ""`), "?")
		if got != want {
			b.t.Errorf("%s, the button with the focus says %q, want %q", when, got, want)
		}
	}
	b.Take("alice", "farm1", 1, "a")
	b.await("alice")
	check("after a new row above it", "Break the hold of bob on b")
	b.Apply(schema.Break{Locks: []string{"a"}, By: "root"})
	b.awaitGone("alice")
	check("after the end of that row", "Break the hold of bob on b")
	b.Take("cyd", "farm1", 3, "b")
	b.Apply(schema.Break{Locks: []string{"b"}, By: "root"})
	b.awaitGone("bob")
	check("after the lock has passed to the next holder", "")
}

func noticeOfALostNodeStaysInView(b *tab) {
	for i := range 50 {
		b.Take("alice", "farm1", 1, fmt.Sprint("lock", i))
	}
	b.open("/console/search")
	b.down.Store(true)
	b.Take("alice", "farm1", 1, "unseen")
	b.await("does not answer")
	if eval[float64](b, "scrollTo(0, document.body.scrollHeight), scrollY") < 500 {
		b.t.Fatal("the page is too short for this test")
	}
	if !b.isInView("#lost") {
		b.t.Error("the notice is out of view at the end of the page")
	}
}

func longNamesKeepTheLayout(b *tab) {
	long := func(first, last string) string { return first + strings.Repeat("wide", 45) + last }
	pool, host := long("pool/", "/end"), long("host-", ".example")
	b.Backdate(time.Hour)
	b.Apply(schema.SetSlots{Lock: pool, Count: 1})
	job := func(n int) schema.Acquire {
		a := jobOf(pool, long("job-", fmt.Sprint("-part", n)))
		a.Owner, a.Process.Host, a.Terms = long(fmt.Sprint("h_", n, "_user"), "x"), host, &schema.Terms{Take: 1}
		return a
	}
	b.runJob(job(1), "", 3)
	b.Apply(job(2))
	b.Apply(job(3))
	b.open("/")
	b.signIn(b.Token(keys.Admin))
	defer b.do(chromedp.ResetViewport())
	for _, width := range []int64{360, 800, 1200} {
		b.do(chromedp.EmulateViewport(width, 900))
		for _, path := range []string{"/", "/console/jobs", "/console/search?q=job", "/console/pools", "/console/hosts", "/console/graph", "/console/lock?name=" + url.QueryEscape(pool)} {
			b.open(path)
			b.await("Signed in")
			if got := eval[int64](b, "document.documentElement.scrollWidth"); got > width {
				b.t.Errorf("%.30s is %d pixels wide, want at most %d", path, got, width)
			}
			if torn := eval[[]string](b, tornWords); len(torn) > 0 {
				b.t.Errorf("%.30s at %d pixels breaks lines within %q", path, width, torn)
			}
			shown := strings.Join(b.texts("#top, main :is(td, li, h2)"), "\n")
			if strings.Contains(shown, strings.Repeat("wide", 12)) {
				b.t.Errorf("%.30s has a name that is not shortened:\n%s", path, shown)
			}
		}
	}
	b.open("/console/search?q=job")
	for _, text := range []string{"pool/wide", "wide/end", "wide-part2", "wide-part3", "wide.example"} {
		b.await(text)
	}
	if got := eval[string](b, `document.querySelector(".holds a").title`); got != pool {
		b.t.Errorf("the tooltip of the lock is %q, want its whole name", got)
	}
}

// tornWords lists the short words in tables that do not fit on one line, because long names have squeezed their columns.
const tornWords = `[...document.querySelectorAll("td")].flatMap((cell) => {
	const walker = document.createTreeWalker(cell, NodeFilter.SHOW_TEXT), range = new Range(), torn = [];
	while (walker.nextNode()) {
		for (const word of walker.currentNode.data.matchAll(/(?<!\S)[\w:]{2,12}(?!\S)/g)) {
			range.setStart(walker.currentNode, word.index);
			range.setEnd(walker.currentNode, word.index + word[0].length);
			if (range.getClientRects().length > 1) torn.push(word[0]);
		}
	}
	return torn;
})`

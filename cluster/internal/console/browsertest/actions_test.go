package browsertest

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/console/consoletest"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
)

// press waits for the button of an action, presses it, and agrees to its question.
func (b *tab) press(title string) {
	b.t.Helper()
	b.until("the page has the button "+title, func() bool {
		return eval[bool](b, fmt.Sprintf(`{
			window.confirm = (text) => !!(window.asked = text), window.prompt = () => "new disk";
			const button = document.querySelector('.action[data-title^=%q]');
			button?.click();
			!!button;
		}`, title))
	})
}

func (b *tab) awaitResult(text string) {
	b.t.Helper()
	b.until("a result says "+text, func() bool {
		return slices.ContainsFunc(b.texts("#results li"), func(line string) bool { return strings.Contains(line, text) })
	})
}

func eachActionKeepsItsResultInView(b *tab) {
	for i := range 50 {
		b.Take("alice", "farm1", 1, fmt.Sprintf("lock%02d", i))
	}
	b.open("/console/search")
	b.signIn(b.Token(keys.Operator))
	b.await("(operator)")
	// The click spoils the request, because a refresh of the page would restore an earlier change.
	eval[bool](b, `addEventListener("click", (e) => e.target.dataset.body = "{}", {capture: true, once: true}), true`)
	b.press("Break now lock00")
	b.awaitResult("lock00 is still held, and the hold is not broken: press its button again. (") // with the refusal
	b.press("Break now lock01")
	b.awaitResult("so it may still run. lock01 is free")
	eval[bool](b, "scrollTo(0, 500), true")
	if got := b.texts("#results li"); len(got) != 2 || !b.isInView("#results span") {
		b.t.Errorf("want two results in view, got %q", got)
	}
	focusStaysClearOfTheResults(b)
	b.open("/console/hosts")
	b.awaitResult("lock01 is free")
	b.click("#results button")
	b.awaitGone("lock01 is free")
}

func focusStaysClearOfTheResults(b *tab) {
	const isClear = `document.activeElement.getBoundingClientRect().bottom <= document.getElementById("results").getBoundingClientRect().top`
	eval[bool](b, `scrollTo(0, 0), document.querySelector(".action").focus(), true`)
	for i := range 40 {
		b.do(chromedp.KeyEvent("\t"))
		if !eval[bool](b, isClear) {
			b.t.Fatalf("after %d presses of Tab, the results cover the focus", i+1)
		}
	}
	eval[bool](b, `document.querySelector('.action[data-title$=lock40]').focus(), document.activeElement.scrollIntoView({block: "end"}), true`)
	b.press("Break now lock49")
	b.awaitResult("lock49 is free")
	b.until("the focus is clear of a new result", func() bool { return eval[bool](b, isClear) })
	b.click("#results button")
}

func dismissClosesWhatItsDialogLists(b *tab) {
	b.Backdate(time.Hour)
	for i := range 17 {
		a := jobOf("gpu", "")
		a.Call.Digest, a.Job.Reports = uint64(i+1), true
		b.runJob(a, "", uint8(100+i))
	}
	b.open("/console/jobs")
	b.signIn(b.Token(keys.Operator))
	b.press("Dismiss gpu")
	b.awaitResult("You have dismissed the failures of 15 jobs under gpu")
	listed := regexp.MustCompile(`exit \d+`).FindAllString(eval[string](b, "asked"), -1)
	jobs, err := b.Jobs(b.t.Context(), history.JobQuery{Lock: []byte("gpu")})
	if err != nil || len(listed) != 15 || len(jobs.Jobs[0].Open) != 2 {
		b.t.Fatalf("the dialog lists %q, and that leaves %+v, error %v", listed, jobs, err)
	}
	for _, f := range jobs.Jobs[0].Open {
		if slices.Contains(listed, fmt.Sprint("exit ", *f.Last.Status)) {
			b.t.Errorf("the dialog lists exit %d, but that failure is still open", *f.Last.Status)
		}
	}
}

func breakReportsEachLock(b *tab) {
	b.Apply(schema.SetSlots{Lock: "gpu", Count: 4})
	b.takeSlots("h_1_ann", 2)
	b.takeSlots("h_2_bob", 1)
	job := jobOf("", "")
	job.Locks, job.Choice, job.Notice = []string{"db", "tape"}, schema.All, 20_000
	fence := b.Apply(job).Fence
	b.Take("h_3_cyd", "farm2", 3, "tape")
	b.open("/console/search")
	b.signIn(b.Token(keys.Operator))
	b.press("Break now gpu")
	b.awaitResult("may still run. gpu has 1 of 4 slots in use.")
	if got := eval[string](b, "asked"); !strings.Contains(got, "ann on slots 0-1 of gpu?") {
		b.t.Errorf("the dialog says %q", got)
	}
	b.press("Break db and tape")
	b.awaitResult("db and tape are still held")
	b.Apply(schema.Release{Fence: fence, Exit: schema.Exited(143)})
	b.awaitResult("its job has ended. db is free. tape is held by cyd on farm2 pid 3.")
	if green := b.texts("#results .done"); len(green) != 1 || !strings.Contains(green[0], "tape") {
		b.t.Errorf("only the break with evidence may be green, got %q", green)
	}
}

func bannersLeaveAPhoneToThePage(b *tab) {
	long := strings.Repeat("many words ", 30)
	b.With(func(f *consoletest.Facts) {
		f.Status.Problems = slices.Repeat([]api.Problem{{Severity: api.Warning, Text: long, Do: long}}, 5)
	})
	b.do(chromedp.EmulateViewport(360, 640))
	defer b.do(chromedp.ResetViewport())
	b.open("/")
	if top := eval[float64](b, `document.getElementById("main").getBoundingClientRect().top`); top > 640*0.4 {
		b.t.Errorf("the page begins after %v of 640 pixels", top)
	}
}

package browsertest

import (
	"fmt"
	"slices"
	"strings"

	"github.com/chromedp/chromedp"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/console/consoletest"
	"github.com/lockerd/lockerd/internal/conn/keys"
)

// press waits for the button of an action, presses it, and agrees to its question.
func (b *tab) press(title string) {
	b.t.Helper()
	b.until("the page has the button "+title, func() bool {
		return eval[bool](b, fmt.Sprintf(`{
			window.confirm = () => true, window.prompt = () => "new disk";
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
	b.awaitResult("lock00 is still held, and is not broken: press its button again. (") // with the refusal
	b.press("Break now lock01")
	b.awaitResult("lock01 is free; its job has not reported an end")
	eval[bool](b, "scrollTo(0, 500), true")
	if got := b.texts("#results li"); len(got) != 2 || !b.isInView("#results span") {
		b.t.Errorf("want two results in view, got %q", got)
	}
	b.open("/console/hosts")
	b.awaitResult("lock01 is free")
	b.click("#results button")
	b.awaitGone("lock01 is free")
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

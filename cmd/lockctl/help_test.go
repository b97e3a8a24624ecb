package main

import (
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cmd/internal/complete"
)

func init() { complete.Patience = time.Minute } // the machine may be busy

func TestEveryCommandHasAGroup(t *testing.T) {
	root := newRoot(&program{})
	for _, c := range root.Commands() {
		if c.GroupID == "" {
			t.Errorf("%s has no group: add it in addCommands", c.Name())
		}
	}
	title := regexp.MustCompile(`^(\w+ commands|Commands for [\w ]+):$`)
	for _, g := range root.Groups() {
		if !title.MatchString(g.Title) {
			t.Errorf("scripts/manpages would make no pages for the group %q", g.Title)
		}
	}
}

func TestWordsOfOtherToolsGetASuggestion(t *testing.T) {
	addr := serve(t, &fake{code: 500})
	for args, want := range map[string]string{"list": "locks", "list --json": "locks", "unlock db": "break", "release --lock db": "break", "pools": "slots"} {
		code, _, errs := lockctl(t, addr, args)
		if code != 64 || !strings.Contains(errs, "did you mean "+want+"?") {
			t.Errorf("%s: got status %d and %q, want 64 and %s", args, code, errs, want)
		}
	}
}

func TestNamesAreCompleted(t *testing.T) {
	answers := map[string]string{
		"/v1/locks":   `{"holds":[{"locks":["held","h$(x)"]}],"waiters":[{"locks":["wanted"]}]}`,
		"/v1/slots":   `[{"lock":"gpu"}]`,
		"/v1/history": `{"records":[{"locks":["nightly","held"]}]}`,
		"/v1/hosts":   `[{"name":"h1"}]`,
		"/v1/members": `[{"name":"n1","kind":"server"},{"name":"a1","kind":"agent"}]`,
		"/v1/pauses":  `{"pauses":[{"scope":"lock","name":"db"},{"scope":"host","name":"h2"}]}`,
	}
	addr := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, answers[r.URL.Path]) }))
	broken := serve(t, http.NotFoundHandler())
	for line, want := range map[string]string{
		"why ": "gpu held nightly wanted", "why held ": "", "break x h": "held", "watch --lock=n": "nightly",
		"forget ": "h1", "locks --host ": "h1", "remove ": "n1", "freeze --node n1,a": "n1,a1",
		"resume ": "db", "resume --node ": "h2", "why --addr " + broken + " ": "",
	} {
		var out strings.Builder
		code := run(t.Context(), strings.Split("__complete --addr "+addr+" "+line, " "), &out, io.Discard)
		got := strings.Join(strings.Fields(strings.TrimSuffix(out.String(), ":4\n")), " ")
		if code != 0 || got != want {
			t.Errorf("%q: got status %d and %q, want %q", line, code, got, want)
		}
	}
}

package main

import (
	"strings"
	"testing"
)

func TestCommandWithoutPrefixesSaysSo(t *testing.T) {
	addr := serve(t, &fake{code: 200, body: `{"lock":"db/*"}`})
	for _, command := range []string{"why", "runs", "break", "break --dry-run", "cancel"} {
		code, out, errs := lockctl(t, addr, command+" db/*")
		if code == 0 || out != "" || !strings.Contains(errs, "takes no prefix") {
			t.Errorf("%s: got status %d, %q and %q", command, code, out, errs)
		}
	}
}

func TestNameMayEndWithAStar(t *testing.T) {
	addr := serve(t, &fake{code: 200, body: `{"lock":"db/*","holds":1,"holders":[{"owner":"ann"}]}`})
	code, out, errs := lockctl(t, addr, "why db/*")
	if code != 0 || !strings.Contains(out, "db/* is held by ann") {
		t.Errorf("got status %d, %q and %q", code, out, errs)
	}
}

func TestVersionNeedsNoNode(t *testing.T) {
	addr := serve(t, &fake{code: 500})
	_, want, _ := lockctl(t, addr, "--version")
	code, out, errs := lockctl(t, addr, "version")
	if code != 0 || out != want {
		t.Errorf("got status %d, %q and %q; want %q", code, out, errs, want)
	}
}

func TestPrefixWithAStarGetsAHint(t *testing.T) {
	addr := serve(t, &fake{code: 200, body: `{}`})
	for _, command := range []string{"break", "unschedule"} {
		code, _, errs := lockctl(t, addr, command+" --prefix db/*")
		if code == 0 || !strings.Contains(errs, "leave it out") {
			t.Errorf("%s: got status %d and %q", command, code, errs)
		}
	}
}

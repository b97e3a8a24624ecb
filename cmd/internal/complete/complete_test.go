package complete

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
)

func fixed(names ...string) Source { return func(context.Context) []string { return names } }

func TestOnlyPlainWordsAreOffered(t *testing.T) {
	want := []string{"/data/x", "app:1.2-rc", "büro"}
	odd := fixed("", "a b", "$(a)", "`a`", "a;b", "a\nb", "a\tb", "a\x1b[2J", "a\u202e", "a\xff", "--all", "~a", "=a", ":4", "a*", "a'", `a\`, "a!", "a{b,c}")
	got := Names(t.Context(), "", fixed(want...), odd, fixed(want...))
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestSilentSourceDoesNotHideTheOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), Patience)
		defer cancel()
		silent := func(context.Context) []string { <-t.Context().Done(); return nil }
		got := Names(ctx, "a", silent, fixed("b", "ab"))
		if !slices.Equal(got, []string{"ab"}) {
			t.Errorf("got %q, want ab", got)
		}
	})
}

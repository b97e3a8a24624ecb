package main

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/transport"
)

func FuzzCallerHolds(f *testing.F) {
	id, _ := transport.ParseOuter("7:" + strings.Repeat("ab", 16))
	want := outerHold{Outer: id, pid: 12, mode: exclusive, owner: "M\xfcller/ü", common: 5, yielding: yielding{true, true, -3}}
	want.token = tokenOf(want)
	for _, seed := range []string{"", "?", want.token, want.token[:20]} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, before string) {
		got := callerHolds(before + " " + want.token)
		if len(got) == 0 || got[len(got)-1] != want {
			t.Fatalf("got %+v, want %+v last", got, want)
		}
	})
}

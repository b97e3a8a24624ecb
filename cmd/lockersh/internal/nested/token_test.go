package nested

import (
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/transport"
)

func FuzzCallerHolds(f *testing.F) {
	id, _ := transport.ParseOuter("7:" + strings.Repeat("ab", 16))
	want := Hold{Outer: id, PID: 12, Mode: Exclusive, Owner: "M\xfcller/ü", Common: 5, MoveAfter: 30 * time.Second, Yielding: Yielding{true, true, -3, Checksums("a b", "c")}}
	want.Token = TokenOf(want)
	for _, seed := range []string{"", "?", want.Token, want.Token[:20]} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, before string) {
		got := ParseTokens(before + " " + want.Token)
		if len(got) == 0 || got[len(got)-1] != want {
			t.Fatalf("got %+v, want %+v last", got, want)
		}
	})
}

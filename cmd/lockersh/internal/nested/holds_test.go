package nested

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/transport"
)

func FuzzOuterHolds(f *testing.F) {
	const hold = "7:0a000000000000000000000000000000/42/slots3/h_42_domain/ann "
	f.Add(hold)
	f.Add(strings.Repeat(hold, transport.MaxInside+1) + "later/form")
	f.Fuzz(func(t *testing.T, value string) {
		list := Parse(value + " " + hold)
		if n := len(list); n == 0 || n > transport.MaxInside || list[n-1].Fence != 7 || list[n-1].Owner != "h_42_domain/ann" {
			t.Errorf("%q: got %+v, want the innermost hold last", value, list)
		}
	})
}

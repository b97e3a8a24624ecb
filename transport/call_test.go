package transport

import (
	"math"
	"strings"
	"testing"
)

func FuzzCallIsReadBack(f *testing.F) {
	f.Add("night run", "7")
	f.Add(strings.Repeat("\xff", MaxName), "ffffffffffffffff 4294967295 ffffffff")
	f.Fuzz(func(t *testing.T, name, call string) {
		var x, back Extras
		if x.take("job", []byte(name)) != nil || x.take("call", []byte(call)) != nil {
			return
		}
		x.Exit = Exit{Known: true, Status: math.MaxUint8, Success: true}
		for line := range strings.SplitSeq(string(x.appendTo(nil)), "\n") {
			key, rest, _ := strings.Cut(line, " ")
			fault := back.take(key, []byte(rest))
			if fault != nil {
				t.Fatal(fault)
			}
		}
		if back.Call != x.Call || back.Exit != x.Exit {
			t.Errorf("got %+v and %+v, want %+v", back.Call, back.Exit, x.Call)
		}
	})
}

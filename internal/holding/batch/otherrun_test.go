package batch

import (
	"strings"
	"testing"
)

func FuzzOtherRunReachesTheRunner(f *testing.F) {
	f.Add(uint64(7), "w1_12_ann \"\x00\xe9")
	f.Add(uint64(0), "")
	f.Fuzz(func(t *testing.T, fence uint64, text string) {
		_, _ = ParseOtherRun(text) // it must not panic
		want := OtherRun{fence, text}
		_, value, _ := strings.Cut(want.Setting(), "=")
		got, err := ParseOtherRun(value)
		if err != nil || got != want || strings.Contains(value, "\x00") {
			t.Errorf("%q: got %+v, %v; want %+v", value, got, err, want)
		}
	})
}

package transport

import (
	"bytes"
	"strings"
	"testing"
)

func FuzzWatchComesBackInItsReport(f *testing.F) {
	for _, seed := range []string{"w1 7", "::1 7 -", "w1 7 12.ab\r", "w1 7 - 1500", "w1 0", "w/1 7", "w1 7 " + strings.Repeat("x", maxBirth+1)} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, words string) {
		r := NewReader(strings.NewReader("proto 2\nWATCH " + words + "\n"))
		_, _ = r.Next()
		q, err := r.Next()
		if err != nil || q.Fault != nil {
			return
		}
		want := ProcessReport{*q.Watched, ProcessUnknown, "two words"}
		want.Age = 0 // a report has the birth instead
		got, err := NewReplyReader(bytes.NewReader(want.Append(nil))).Next()
		if err != nil || *got.Process != want || want.Validate() != nil || len(want.Birth) > maxBirth {
			t.Errorf("got %+v, %v; want %+v", got.Process, err, want)
		}
	})
}

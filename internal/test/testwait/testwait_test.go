package testwait

import (
	"fmt"
	"io"
	"testing"
	"testing/synctest"
	"time"
)

type recorder struct{ failure string }

func (*recorder) Helper()             {}
func (r *recorder) Fatal(args ...any) { r.failure = fmt.Sprint(args...) }

func TestWaitEndsAtTheConditionOrTheLimit(t *testing.T) {
	pace := Pace{Limit: time.Minute, Every: 7 * time.Second}
	for _, c := range []struct {
		happens, ends time.Duration
		failure       string
	}{
		{0, 0, ""},
		{time.Second, 7 * time.Second, ""},
		{59 * time.Second, time.Minute, ""},
		{61 * time.Second, time.Minute, "wait for rain: timeout after 1m0s: it has not happened\nsun"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var r recorder
			began := time.Now()
			pace.Until(&r, "rain", func() bool { return time.Since(began) >= c.happens }, func() string { return "sun" })
			if took := time.Since(began); took != c.ends || r.failure != c.failure {
				t.Errorf("got %q after %v, want %q after %v", r.failure, took, c.failure, c.ends)
			}
		})
	}
}

func TestFailureHasTheLastError(t *testing.T) {
	var r recorder
	Within(&r, 0, "data", func() error { return io.EOF })
	if want := "wait for data: timeout after 0s: EOF"; r.failure != want {
		t.Errorf("got %q, want %q", r.failure, want)
	}
}

package freezer

import (
	"slices"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testwait"
)

// These limits apply to each group of thaws with the same cause. At least half of the thaws must
// end within medianLimit. The others may take up to longestLimit, since the machine itself may
// hang for a while.
const (
	medianLimit  = time.Second
	longestLimit = 10 * time.Second
)

// thawDelays are the times that thaws have taken, by the cause of the thaw.
type thawDelays map[string][]time.Duration

// measure is called right after the event that causes a thaw. It waits until a condition holds,
// and appends the length of the wait to p[cause]. Time in which the machine hung does not count.
func (p thawDelays) measure(tb testing.TB, cause, what string, is func() bool) {
	tb.Helper()
	p.measureFrom(tb, cause, what, time.Now(), measureStalls(), is)
}

// measureFrom is like measure, but the event may have happened earlier. Pass the time of the
// event as began. Call measureStalls at that time, and pass its result as stalled.
func (p thawDelays) measureFrom(tb testing.TB, cause, what string, began time.Time, stalled func() time.Duration, is func() bool) {
	tb.Helper()
	testwait.Until(tb, what, is)
	p[cause] = append(p[cause], time.Since(began)-stalled())
}

// check reports an error for each cause that never happened, or whose thaws took too long.
func (p thawDelays) check(tb testing.TB, causes ...string) {
	tb.Helper()
	for _, cause := range causes {
		took := slices.Sorted(slices.Values(p[cause]))
		if len(took) == 0 {
			tb.Errorf("%s: this never happened during a freeze", cause)
			continue
		}
		median, longest := took[(len(took)-1)/2], took[len(took)-1]
		if median > medianLimit || longest > longestLimit {
			tb.Errorf("%s: the longest of the thaws took %v, and half of the %d took at most %v; want at most %v for half, and %v for each",
				cause, longest, len(took), median, medianLimit, longestLimit)
		}
		tb.Logf("%s: the longest thaw took %v, and half of the %d took at most %v",
			cause, longest.Round(100*time.Microsecond), len(took), median.Round(100*time.Microsecond))
	}
}

// measureStalls starts to measure for how long this machine hangs. It returns the function
// sum, which ends the measurement and returns the total. A goroutine sleeps again and again
// for a short time, and adds up how much too late it wakes. Other processes have probably
// waited for a processor just as long.
func measureStalls() (sum func() time.Duration) {
	const pause = 5 * time.Millisecond
	over, lost := make(chan struct{}), make(chan time.Duration)
	go func() {
		var all time.Duration
		last := time.Now()
		for ended := false; !ended; {
			select {
			case <-over:
				ended = true
			case <-time.After(pause):
			}
			now := time.Now()
			if late := now.Sub(last) - pause; late > pause {
				all += late
			}
			last = now
		}
		lost <- all
	}()
	return func() time.Duration {
		close(over)
		return <-lost
	}
}

// The limits must find late thaws, and must allow for a machine that hung.
func TestThawDelaysAreChecked(t *testing.T) {
	for _, c := range []struct {
		name string
		took []time.Duration
		want bool
	}{
		{"prompt", []time.Duration{0, 1, 2}, true},
		{"late once, as the machine hung", []time.Duration{0, 1, 5 * time.Second}, true},
		{"once much too late", []time.Duration{0, 1, time.Minute}, false},
		{"always late", []time.Duration{3 * time.Second, 3 * time.Second}, false},
		{"never", nil, false},
	} {
		var seen failureRecorder
		thawDelays{"cause": c.took}.check(&seen, "cause")
		if seen.failed == c.want {
			t.Errorf("%s: check accepts it: %v, want %v", c.name, !seen.failed, c.want)
		}
	}
}

// failureRecorder records whether a test would fail.
type failureRecorder struct {
	testing.TB
	failed bool
}

func (v *failureRecorder) Helper()               {}
func (v *failureRecorder) Logf(string, ...any)   {}
func (v *failureRecorder) Errorf(string, ...any) { v.failed = true }

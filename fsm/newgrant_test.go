package fsm

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

// A job without a name gets the lock twice, with one request id. The first hold fails, and the second one ends well. If the
// first hold has told an exit status, its grant did arrive, and its failure is real.
func TestNewGrantClosesOnlyAGrantThatNeverArrived(t *testing.T) {
	for name, c := range map[string]struct {
		first         schema.Exit // with ExitUnknown, the hold is broken
		isOtherCaller bool
		want          uint64
	}{
		"never arrived":   {want: 0},
		"another request": {isOtherCaller: true, want: 1},
		"failed":          {first: schema.Exited(1), want: 1},
		"could not start": {first: schema.Unstarted(127), want: 1},
	} {
		for end, last := range map[string]schema.Exit{"success": schema.Exited(0), "clean end": schema.ExitUnknown} {
			t.Run(name+", "+end, func(t *testing.T) {
				b := newJobBench(t, schema.LatestFormat)
				open := func() (count uint64) {
					for _, j := range b.m.AllResults() {
						count += j.Failures
					}
					return count
				}
				a := callRequest("deploy", "", "db")
				a.ID, a.Job.Reports = schema.RequestID{1}, last != schema.ExitUnknown
				b.now += 1000
				began, fence := b.now, b.do(a).Fence
				b.now += 1000
				if c.first == schema.ExitUnknown {
					b.do(schema.Break{Locks: a.Locks, By: "root"})
				} else {
					b.do(schema.Release{Owner: a.Owner, Locks: a.Locks, Fence: fence, Exit: c.first})
				}
				if got := open(); got != 1 {
					t.Fatalf("after the first hold, %d failures are open, want 1", got)
				}

				a.Call.Age = uint32(b.now - began) // the call is older than the failure, and so is no repetition
				if c.isOtherCaller {
					a.ID = schema.RequestID{2}
				}
				b.run(a, 1000, last)
				if got := open(); got != c.want {
					t.Errorf("%d failures are open, want %d", got, c.want)
				}
			})
		}
	}
}

package holdtime

import (
	"testing"
	"time"
)

func TestEachStepLeavesTimeForTheNext(t *testing.T) {
	for _, term := range []time.Duration{2 * time.Second, 2001 * time.Millisecond, 10 * time.Second, 5 * time.Minute, 168 * time.Hour} {
		for _, sent := range []time.Duration{0, term / 4, term/4 - 1, 1000 * time.Hour} {
			lease, failover := Terms{Lease: term}, Terms{Failover: term}
			interval, timeout := lease.Pings()
			if told := lease.LeaseEnd(sent); sent+interval+timeout >= told || told+lease.LeaseGrace() > lease.Deadline(sent) {
				t.Errorf("a lease of %v leaves no time to try another server, or to end the work", term)
			}
			if next := failover.NextRenewal(sent); next <= sent || next+timeout >= failover.Deadline(sent) {
				t.Errorf("a failover time of %v pauses the job before it has tried another server", term)
			}
			for _, terms := range []Terms{lease, failover} {
				if onSlowClock := (terms.Deadline(sent) - sent) * 21 / 20; onSlowClock >= term {
					t.Errorf("%+v: on a clock that is 5%% slow, the work outlasts its term", terms)
				}
			}
		}
	}
}

func TestHoldWithoutTimesNeverEnds(t *testing.T) {
	var none Terms
	longest := Terms{Limit: Never}
	for i, end := range []time.Duration{none.Deadline(1), none.NextRenewal(1), none.LimitEnd(1), none.LeaseEnd(1), longest.LimitEnd(1)} {
		if end != Never {
			t.Errorf("time %d is %v, want never", i, end)
		}
	}
}

func TestLimitCountsFromAGrantBeforeTheBoot(t *testing.T) {
	if end := (Terms{Limit: time.Hour}).LimitEnd(-time.Minute); end != 59*time.Minute {
		t.Errorf("got %v, want 59m", end)
	}
}

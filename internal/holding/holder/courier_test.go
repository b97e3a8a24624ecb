package holder

import (
	"slices"
	"testing"
	"time"
)

// In an outage, only the keeper knows that its command has reached the time limit.
func TestKeeperLeavesAnUnansweredReleaseToACourier(t *testing.T) {
	failure := []Release{{As: Finished, Status: StatusLost, Patience: LongReleaseTime}}
	for name, c := range map[string]struct {
		answer Released
		want   []Release
	}{
		"no server":                      {Released{Outcome: Unconfirmed}, failure},
		"no answer for the ending hold":  {Released{Outcome: AlreadyLost, TimedOut: true}, failure},
		"an answer for the ending hold":  {Released{Outcome: AlreadyLost}, nil},
		"confirmed at the latest moment": {Released{Outcome: Confirmed, TimedOut: true}, nil},
	} {
		keeper := ForExec(Terms{})
		var got []Release
		for _, e := range []Event{Started{}, Lost{Loss: Loss{Cause: CauseLimit}, Ending: true}, JobEnded{Result: Result{Lost: true}}, c.answer} {
			for _, action := range keeper.Step(time.Hour, e) {
				if d, ok := action.(Deliver); ok {
					got = append(got, d.Release)
				}
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: couriers get %+v, want %+v", name, got, c.want)
		}
	}
}

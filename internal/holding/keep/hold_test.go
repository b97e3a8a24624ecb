package keep

import (
	"context"
	"fmt"
	"testing"

	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

// Package holder cannot import package locker, so it repeats these words.
func TestHolderKnowsTheClientsCauses(t *testing.T) {
	for _, pair := range [][2]string{
		{holder.CauseLease, locker.CauseLease},
		{holder.CauseProcess, locker.CauseProcess},
		{holder.CauseSuspended, locker.CauseSuspended},
		{holder.CauseUnknown, locker.CauseUnknown},
		{holder.CausePreempted, locker.CausePreempted},
		{holder.CauseDrained, locker.CauseDrained},
	} {
		if pair[0] != pair[1] {
			t.Errorf("package holder has the cause %q, and package locker %q", pair[0], pair[1])
		}
	}
}

func TestOnlyAnEndedHoldCountsAsReleased(t *testing.T) {
	for err, want := range map[error]holder.Outcome{
		locker.ErrUncertain:      holder.Confirmed,
		locker.ErrLost:           holder.AlreadyLost,
		locker.ErrSuspended:      holder.Suspended,
		locker.ErrNoServer:       holder.Unconfirmed,
		context.DeadlineExceeded: holder.Unconfirmed,
	} {
		if got := outcomeOf(fmt.Errorf("release: %w", err)); got != want {
			t.Errorf("%v: got the outcome %d, want %d", err, got, want)
		}
	}
}

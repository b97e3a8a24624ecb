package keep

import (
	"context"
	"fmt"
	"testing"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/holding/holder"
)

// Package holder cannot import package client, so it repeats these words.
func TestHolderKnowsTheClientsCauses(t *testing.T) {
	for _, pair := range [][2]string{
		{holder.CauseLease, client.CauseLease},
		{holder.CauseProcess, client.CauseProcess},
		{holder.CauseSuspended, client.CauseSuspended},
		{holder.CauseUnknown, client.CauseUnknown},
		{holder.CausePreempted, client.CausePreempted},
		{holder.CauseDrained, client.CauseDrained},
	} {
		if pair[0] != pair[1] {
			t.Errorf("package holder has the cause %q, and package client %q", pair[0], pair[1])
		}
	}
}

func TestOnlyAnEndedHoldCountsAsReleased(t *testing.T) {
	for err, want := range map[error]holder.Outcome{
		client.ErrUncertain:      holder.Confirmed,
		client.ErrLost:           holder.AlreadyLost,
		client.ErrSuspended:      holder.Suspended,
		client.ErrNoServer:       holder.Unconfirmed,
		context.DeadlineExceeded: holder.Unconfirmed,
	} {
		if got := outcomeOf(fmt.Errorf("release: %w", err)); got != want {
			t.Errorf("%v: got the outcome %d, want %d", err, got, want)
		}
	}
}

package ctxtime

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestSleepEndsWithItsTimeOrItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cause, began := errors.New("too late"), time.Now()
		ctx, cancel := context.WithTimeoutCause(t.Context(), time.Minute, cause)
		defer cancel()
		for _, step := range []struct {
			sleep, until time.Duration
			want         error
		}{{time.Second, time.Second, nil}, {time.Hour, time.Minute, cause}, {0, time.Minute, cause}} {
			err := Sleep(ctx, step.sleep)
			if err != step.want || time.Since(began) != step.until {
				t.Errorf("a sleep of %v: got %v at %v, want %v at %v", step.sleep, err, time.Since(began), step.want, step.until)
			}
		}
	})
}

package simhost

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestJobPausesWhenItsLastRenewalIsTooOld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &Farm{Config: Config{Failover: time.Minute}, running: make(map[*job]time.Time)}
		for paused, delay := range []time.Duration{29 * time.Second, 31 * time.Second} {
			j := &job{Farm: f, confirmed: time.Now()}
			time.Sleep(15 * time.Second)
			sent := time.Now()
			time.Sleep(delay)
			j.confirm(sent, &f.tally.Renewals)
			if got := f.TakeTally(); got.Paused != paused || got.Renewals[0] != delay {
				t.Errorf("an answer after %v: got %+v, want %d paused", delay, got, paused)
			}
		}
	})
}

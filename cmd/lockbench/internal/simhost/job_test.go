package simhost

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestJobPausesWhenItsLastRenewalIsTooOld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &Farm{Config: Config{Failover: time.Minute}}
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

func TestFarmAwaitsANewRenewalOfEachRunningJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, began := &Farm{ctx: t.Context()}, time.Now()
		renews, ends := &job{Farm: f}, &job{Farm: f, ended: func() {}}
		renews.confirm(began, &f.tally.Grants)
		ends.confirm(began, &f.tally.Grants)
		time.Sleep(time.Minute)
		time.AfterFunc(time.Minute, func() { ends.finish(0) })
		time.AfterFunc(2*time.Minute, func() { renews.confirm(began.Add(time.Second), &f.tally.Renewals) })
		time.AfterFunc(3*time.Minute, func() { renews.confirm(time.Now(), &f.tally.Renewals) })
		err := f.AwaitRenewals()
		if took := time.Since(began).Round(time.Minute); err != nil || took != 4*time.Minute {
			t.Errorf("got %v after %v, want the end with the last renewal, after 4m", err, took)
		}
	})
}

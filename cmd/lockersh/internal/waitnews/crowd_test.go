package waitnews

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestCallsThatGiveUpTogetherAskOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var crowd Crowd
		var questions atomic.Int32
		ask := func(lock string, began time.Time, want int32) {
			got, err := share(t.Context(), &crowd, question{locks: lock}, began, func() (int32, error) {
				time.Sleep(freshTime / 10)
				return questions.Add(1), nil
			})
			if got != want || err != nil {
				t.Errorf("got the answer %d, %v; want %d", got, err, want)
			}
		}
		began := time.Now()
		var calls sync.WaitGroup
		for range 100 {
			calls.Go(func() { ask("a", began, 1) })
		}
		calls.Wait()
		ask("a", began, 1)
		ask("b", began, 2)
		ask("a", time.Now(), 3) // a later call may have met another holder
		time.Sleep(freshTime)
		ask("a", began, 4)
	})
}

func TestOnlyARecentQueueShowsABusyLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var crowd Crowd
		began, a := time.Now(), []string{"a"}
		time.Sleep(time.Minute)
		crowd.NoteBusy(a)
		time.Sleep(time.Millisecond)
		for name, c := range map[string]struct{ got, want bool }{
			"at the end of the wait":  {crowd.WasBusy(a, began, time.Minute), true},
			"before an outage":        {crowd.WasBusy(a, began, 2*time.Minute), false},
			"before the call":         {crowd.WasBusy(a, time.Now(), time.Millisecond), false},
			"another lock":            {crowd.WasBusy([]string{"b"}, began, time.Minute), false},
			"a process with one call": {(*Crowd)(nil).WasBusy(a, began, time.Minute), false},
		} {
			if c.got != c.want {
				t.Errorf("%s: got %v", name, c.got)
			}
		}
	})
}

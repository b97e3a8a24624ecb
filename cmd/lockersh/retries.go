package main

import (
	"sync"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
)

// retryFilter returns a function that says whether to print a retry that the client reports. Without
// a terminal, the line probably goes into cron's mail. So there is only one, and none for a short
// outage unless the user has chosen the schedule.
func (s *runState) retryFilter(terminal bool) func(now time.Time) bool {
	chosen := s.locker.ConnectTries != 0 || s.locker.ConnectDelay != 0
	var (
		mu      sync.Mutex
		first   time.Time
		printed bool
	)
	return func(now time.Time) bool {
		mu.Lock()
		defer mu.Unlock()
		if first.IsZero() {
			first = now
		}
		report := terminal || !printed && (chosen || now.Sub(first) >= options.ShortOutage)
		printed = printed || report
		return report
	}
}

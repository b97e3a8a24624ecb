package main

import (
	"sync"
	"syscall"
	"time"

	"github.com/spf13/pflag"
)

// shortOutage is long enough for the restart of a server. An unattended --try waits that long.
const shortOutage = 5 * time.Second

// readRetries decides how long lockersh looks for a server.
func (s *settings) readRetries(r *raw, fs *pflag.FlagSet) {
	o := &s.locker
	o.ConnectTries = r.connectTries
	if fs.Changed("connect-delay") {
		o.ConnectDelay = max(time.Duration(r.connectDelay), 1) // 0 would mean the default
	}
	// With --once, --try only leaves the run to another host. In an outage, no host would run it.
	hurried := r.list || r.try && r.once == 0
	switch {
	case !hurried || r.connectTries != 0:
	case r.list || o.ConnectDelay > 0 || isUsableTerminal(syscall.Stderr):
		o.ConnectTries = 1
	default:
		o.ConnectPatience = shortOutage
	}
}

// retryFilter returns a function that says whether to print a retry that the client reports. Without
// a terminal, the line probably goes into cron's mail. So there is only one, and none for a short
// outage unless the user has chosen the schedule.
func (s *settings) retryFilter(terminal bool) func(now time.Time) bool {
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
		report := terminal || !printed && (chosen || now.Sub(first) >= shortOutage)
		printed = printed || report
		return report
	}
}

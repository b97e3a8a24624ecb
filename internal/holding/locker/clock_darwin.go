package locker

import (
	"time"

	"golang.org/x/sys/unix"
)

// bootTime returns the time since boot, including the time that the machine slept. On macOS,
// CLOCK_MONOTONIC_RAW counts that time (clock_gettime(3)).
func bootTime() time.Duration {
	var ts unix.Timespec
	if unix.ClockGettime(unix.CLOCK_MONOTONIC_RAW, &ts) != nil {
		return time.Duration(time.Now().UnixNano()) // never happens: macOS has this clock since 10.12
	}
	return time.Duration(ts.Nano())
}

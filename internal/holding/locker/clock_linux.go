package locker

import (
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/quiet"
)

// bootTime returns the time since boot, including the time that the machine slept. A lease keeps
// running on the servers while this machine sleeps.
func bootTime() time.Duration {
	var ts unix.Timespec
	if quiet.ClockGettime(unix.CLOCK_BOOTTIME, &ts) != nil {
		return time.Duration(time.Now().UnixNano()) // never happens: Linux has this clock since 2.6.39
	}
	return time.Duration(ts.Nano())
}

package locker

import (
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// clock is the state of bootTime.
var clock struct {
	sync.Mutex
	now             time.Duration
	monotonic, wall int64 // the last readings, in nanoseconds
}

// bootTime returns the time since boot. From the first call on, it also counts the time that the
// machine sleeps. FreeBSD's monotonic clock may stop during sleep, but its wall clock does not.
// So each call checks how far each clock has advanced since the last call, and adds the larger
// step. If the wall clock is set forward, a lease ends early for the client, which is safe.
func bootTime() time.Duration {
	clock.Lock()
	defer clock.Unlock()
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts) // fails only for an unknown clock
	monotonic, wall := ts.Nano(), time.Now().UnixNano()
	step := monotonic - clock.monotonic
	// The two readings are not simultaneous, so the steps always differ a little. Ignore a
	// difference of up to 1 ms. Otherwise these differences would add up over many calls.
	if wallStep := wall - clock.wall; clock.now > 0 && wallStep > step+int64(time.Millisecond) {
		step = wallStep
	}
	clock.now += time.Duration(step)
	clock.monotonic, clock.wall = monotonic, wall
	return clock.now
}

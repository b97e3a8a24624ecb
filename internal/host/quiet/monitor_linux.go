//go:build !race

package quiet

import (
	"sync/atomic"
	"time"
)

// This file bounds the sleep of the monitor thread. When all processors are idle, that thread sleeps until the first
// timer that it can see, or until an ordinary system call wakes it: see sysmon and reentersyscall in runtime/proc.go.
// So one timer and one ordinary call allow quiet calls until that timer fires.

const (
	// maxSleep is the longest pause of the monitor thread in a process that is never idle.
	maxSleep = 10 * time.Millisecond

	// A timer costs some thread switches too. So a process gets one only after loudCalls ordinary calls, or if it
	// makes a call within streakGap of the last timer.
	loudCalls = 32
	streakGap = maxSleep / 4
)

var (
	start = time.Now()
	due   atomic.Int64 // when the latest timer fires, as the time since start
	loud  atomic.Uint32
)

// mayBeQuiet reports whether the monitor thread will wake by itself within maxSleep. Otherwise the caller must make an
// ordinary system call at once.
func mayBeQuiet() bool {
	now, last := time.Since(start), time.Duration(due.Load())
	if now < last {
		return true
	}
	continues := last > 0 && now < last+streakGap
	if continues || loud.Add(1)%loudCalls == 0 {
		time.AfterFunc(maxSleep, func() {})
		due.Store(int64(now + maxSleep))
	}
	return false
}

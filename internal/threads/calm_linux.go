package threads

import (
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// calmSlack is longer than the work of an idle job at one time.
const calmSlack = time.Millisecond

var (
	calming    sync.Once
	usualSlack atomic.Uintptr // in nanoseconds; 0 unless Calm has changed the slack
)

// Calm saves most wake-ups of an idle program. While any goroutine runs, the runtime's monitor thread sleeps
// for 20 µs at a time. Calm gives that thread a larger timer slack: see PR_SET_TIMERSLACK(2const).
//
// Only root can address another thread, so all threads get that slack. [Reserve] and [Punctual] take it back
// from those that run goroutines. Call Calm early, because it waits for every thread. With cgo, it does nothing.
func Calm() {
	calming.Do(func() {
		usual, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
		if err != nil || usual == 0 || usual >= int(calmSlack) {
			return
		}
		_, _, errno := syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(calmSlack), 0)
		if errno == 0 {
			usualSlack.Store(uintptr(usual))
		}
	})
}

// Punctual undoes [Calm] for the thread to which the caller is locked. A child inherits the slack of the
// thread that forks it, so call Punctual before each fork.
func Punctual() {
	usual := usualSlack.Load()
	if usual != 0 {
		_ = unix.Prctl(unix.PR_SET_TIMERSLACK, usual, 0, 0, 0) // the same call has worked before
	}
}

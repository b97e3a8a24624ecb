package job

import (
	"fmt"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/kernel"
)

// A deadline is a timer of the kernel (timerfd_create(2)) that the wrapper sets, and the shepherd
// waits for. Neither needs the other to run.
//
// The deadline is a time on CLOCK_BOOTTIME, which keeps counting while the host sleeps. The timer may
// lack that clock (see kernel.TimerClock), so it only wakes the shepherd. The time itself is stored as the
// timer's interval, which both processes can read back unchanged. Its lowest bit is pinBit.
type deadline struct {
	mu   sync.Mutex
	fd   int      // -1 after close
	file *os.File // fd, once it is watched
}

// pinBit marks a deadline of [Job.ExtendPinned].
const pinBit time.Duration = 1

func newDeadline() (*deadline, error) {
	fd, err := unix.TimerfdCreate(kernel.TimerClock(), unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("cannot make a timer: %w", err)
	}
	return &deadline{fd: fd}, nil
}

// extend moves the deadline forward. It accepts a nil deadline.
func (d *deadline) extend(until time.Duration, pinned bool) {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	until &^= pinBit
	if pinned {
		until |= pinBit
	}
	if max(until, 1) > d.get() { // the other process may have set a later time
		d.set(until)
	}
}

// unpin clears pinBit. If the deadline has passed, the timer rings again. It accepts a nil deadline.
func (d *deadline) unpin() {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	until := d.get()
	if until&pinBit != 0 {
		d.set(until &^ pinBit)
	}
}

func (d *deadline) pinned() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.get()&pinBit != 0
}

func (d *deadline) set(until time.Duration) {
	ring := until
	if clock := kernel.TimerClock(); clock != unix.CLOCK_BOOTTIME {
		ring += readClock(clock) - readClock(unix.CLOCK_BOOTTIME) // in this order, it never rings late
	}
	timer := unix.ItimerSpec{ // 0 would turn the timer off, and a tiny interval would make it spin
		Value: unix.NsecToTimespec(int64(max(ring, 1))), Interval: unix.NsecToTimespec(int64(max(until, time.Second))),
	}
	_ = unix.TimerfdSettime(d.fd, unix.TFD_TIMER_ABSTIME, &timer, nil)
}

// get returns the deadline, or 0 if none is set. The caller has locked mu.
func (d *deadline) get() time.Duration {
	var timer unix.ItimerSpec
	_ = unix.TimerfdGettime(d.fd, &timer) // after an error, no time is left
	return time.Duration(timer.Interval.Nano())
}

func readClock(clock int) time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(int32(clock), &now)
	return time.Duration(now.Nano())
}

func (d *deadline) isSet() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.get() != 0
}

// passed reports whether a deadline that has been set is over.
func (d *deadline) passed() bool { return d.isSet() && d.left() <= 0 }

func (d *deadline) left() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.get() - readClock(unix.CLOCK_BOOTTIME)
}

// sleepCheck is how often watch reads the clock if the timer stands still while the host sleeps.
const sleepCheck = 250 * time.Millisecond

// watch calls alarm, from another goroutine, at least once whenever the deadline passes, until close.
func (d *deadline) watch(alarm func()) {
	d.file = os.NewFile(uintptr(d.fd), "deadline")
	go func() {
		for ticks := make([]byte, 8); ; {
			if kernel.TimerClock() != unix.CLOCK_BOOTTIME {
				_ = d.file.SetReadDeadline(time.Now().Add(sleepCheck))
			}
			_, err := d.file.Read(ticks)
			if err != nil && !os.IsTimeout(err) {
				return
			}
			if d.passed() {
				alarm()
			}
		}
	}()
}

// close accepts a nil deadline.
func (d *deadline) close() {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.file != nil {
		_ = d.file.Close()
	} else {
		_ = unix.Close(d.fd)
	}
	d.fd = -1
}

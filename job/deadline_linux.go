package job

import (
	"fmt"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// A deadline is a timer of the kernel (timerfd_create(2)) that the wrapper sets, and the shepherd
// waits for. Neither needs the other to run. Its clock keeps counting while the host sleeps.
type deadline struct {
	mu     sync.Mutex
	fd     int      // -1 after close
	file   *os.File // fd, once it is watched
	wasSet bool
}

func newDeadline() (*deadline, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return nil, fmt.Errorf("cannot make a timer: %w", err)
	}
	return &deadline{fd: fd}, nil
}

// extend moves the deadline forward. It accepts a nil deadline.
func (d *deadline) extend(until time.Duration) {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	// The other process may have set a later time.
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &now)
	if left := d.left(); left == 0 || until > time.Duration(now.Nano())+left {
		d.set(until)
	}
}

func (d *deadline) set(until time.Duration) {
	d.wasSet, until = true, max(until, 1) // 0 would turn the timer off
	_ = unix.TimerfdSettime(d.fd, unix.TFD_TIMER_ABSTIME, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(until))}, nil)
}

func (d *deadline) isSet() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.wasSet
}

// passed reports whether a deadline that has been set is over.
func (d *deadline) passed() bool { return d.left() == 0 }

func (d *deadline) left() time.Duration {
	var timer unix.ItimerSpec
	_ = unix.TimerfdGettime(d.fd, &timer) // after an error, no time is left
	return time.Duration(timer.Value.Nano())
}

// watch returns a channel that receives whenever the deadline passes, until close.
func (d *deadline) watch() <-chan struct{} {
	d.file = os.NewFile(uintptr(d.fd), "deadline")
	alarm := make(chan struct{}, 1)
	go func() {
		for ticks := make([]byte, 8); ; {
			if _, err := d.file.Read(ticks); err != nil {
				return
			}
			if len(alarm) == 0 {
				alarm <- struct{}{}
			}
		}
	}()
	return alarm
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

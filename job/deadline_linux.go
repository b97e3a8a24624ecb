package job

import (
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// A deadline is a timer of the kernel (timerfd_create(2)) that the wrapper sets, and the shepherd
// waits for. Neither needs the other to run. Its clock keeps counting while the host sleeps.
type deadline struct {
	mu    sync.Mutex
	fd    int // -1 after close
	until time.Duration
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
	d.set(max(until, d.until))
}

func (d *deadline) set(until time.Duration) {
	d.until = max(until, 1) // 0 would turn the timer off
	_ = unix.TimerfdSettime(d.fd, unix.TFD_TIMER_ABSTIME, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(d.until))}, nil)
}

func (d *deadline) isSet() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.until != 0
}

// passed reports whether a deadline that has been set is over.
func (d *deadline) passed() bool {
	var left unix.ItimerSpec
	return unix.TimerfdGettime(d.fd, &left) != nil || left.Value.Nano() == 0
}

// watch returns a channel that receives once, at the deadline.
func (d *deadline) watch() <-chan struct{} {
	expired := make(chan struct{}, 1)
	go func() {
		_, _ = io.ReadFull(os.NewFile(uintptr(d.fd), "deadline"), make([]byte, 8))
		expired <- struct{}{}
	}()
	return expired
}

func (d *deadline) close() {
	d.mu.Lock()
	defer d.mu.Unlock()
	_ = unix.Close(d.fd)
	d.fd = -1
}

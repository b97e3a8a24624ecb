package main

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/systest/farm"
)

const megabyte = 1e6

// usage is what a server has used since its start.
type usage struct {
	processor time.Duration
	written   int64 // bytes for the disk, in whole pages; 0 if the kernel does not count them
	peak      int64 // resident bytes
}

func usageOf(n *farm.Node) (u usage, err error) {
	if _, u.peak, err = n.Memory(); err != nil {
		return u, err
	}
	u.processor, err = processorTime(n.PID())
	if err != nil {
		return u, fmt.Errorf("processor time of %s: %w", n.Name, err)
	}
	text, err := os.ReadFile(procfs.Of(n.PID()).Path("io"))
	if _, rest, ok := strings.Cut(string(text), "\nwrite_bytes:"); ok {
		_, err = fmt.Sscan(rest, &u.written)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return u, fmt.Errorf("disk writes of %s: %w", n.Name, err)
	}
	return u, nil
}

func processorTime(pid int) (time.Duration, error) {
	var t unix.Timespec
	err := unix.ClockGettime(int32(^pid<<3|2), &t) // the clock that clock_getcpuclockid(3) returns
	return time.Duration(t.Nano()), err
}

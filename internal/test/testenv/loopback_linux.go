package testenv

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"
)

// StartLoopback sets the loopback interface of this thread's new network namespace up. It needs no program ip.
func StartLoopback(t testing.TB) {
	t.Helper()
	lo, err := unix.NewIfreq("lo")
	if err != nil {
		t.Fatal(err)
	}
	lo.SetUint16(unix.IFF_UP)
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err == nil {
		err = errors.Join(unix.IoctlIfreq(fd, unix.SIOCSIFFLAGS, lo), unix.Close(fd))
	}
	switch {
	case errors.Is(err, unix.ENOTTY), errors.Is(err, unix.EPERM):
		t.Skip("this kernel or sandbox refuses SIOCSIFFLAGS:", err)
	case err != nil:
		t.Fatal(err)
	}
}

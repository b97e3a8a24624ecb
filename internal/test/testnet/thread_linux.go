package testnet

import (
	"errors"
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// Within calls f in the host's network. Processes that f starts are in it too, but other goroutines
// stay outside.
func (h *Host) Within(f func() error) error {
	return visit("net", func() error {
		err := unix.Setns(int(h.namespace.Fd()), unix.CLONE_NEWNET)
		if err != nil {
			return fmt.Errorf("enter the network of %s: %w", h.IP, err)
		}
		return f()
	})
}

// WithHostname is like [Host.Within], but changes the host name instead of the network.
func WithHostname(name string, f func() error) error {
	return visit("uts", func() error {
		err := unix.Unshare(unix.CLONE_NEWUTS)
		if err == nil {
			err = unix.Sethostname([]byte(name))
		}
		if err != nil {
			return fmt.Errorf("give a host the name %s: %w", name, err)
		}
		return f()
	})
}

// newNamespace makes a network namespace that lives as long as its descriptor.
func newNamespace() (namespace *os.File, err error) {
	err = visit("net", func() error {
		err := unix.Unshare(unix.CLONE_NEWNET)
		if err == nil {
			namespace, err = os.Open("/proc/thread-self/ns/net")
		}
		return err
	})
	return namespace, err
}

// visit calls f on a locked thread, and then restores the thread's namespace of the given kind.
// Letting the thread exit would be simpler, but Pdeathsig would then kill the processes that f started.
func visit(kind string, f func() error) error {
	runtime.LockOSThread()
	home, err := os.Open("/proc/thread-self/ns/" + kind)
	if err != nil {
		runtime.UnlockOSThread()
		return err
	}
	defer home.Close()
	err = f()
	back := unix.Setns(int(home.Fd()), 0)
	if back != nil {
		// Keep the thread locked, so that no other goroutine runs in the wrong namespace.
		return errors.Join(err, fmt.Errorf("go back to our %s namespace: %w", kind, back))
	}
	runtime.UnlockOSThread()
	return err
}

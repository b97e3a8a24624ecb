package testenv

import (
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

// WithoutCapabilities calls f like the root of a container that has dropped all capabilities. That applies only
// to the calling goroutine, and not to the programs that it starts.
func WithoutCapabilities(t testing.TB, f func()) {
	t.Helper()
	runtime.LockOSThread()
	header := &unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var before [2]unix.CapUserData
	err := unix.Capget(header, &before[0])
	if err != nil {
		t.Skip("cannot read the capabilities:", err)
	}
	none := before
	none[0].Effective, none[1].Effective = 0, 0
	err = unix.Capset(header, &none[0])
	if err != nil {
		t.Skip("cannot drop the capabilities:", err)
	}
	defer func() {
		err := unix.Capset(header, &before[0])
		if err != nil {
			t.Fatal("cannot restore the capabilities:", err) // the locked thread ends with the goroutine
		}
		runtime.UnlockOSThread()
	}()
	f()
}

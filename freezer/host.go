package freezer

import (
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// bootID names this boot of the kernel (random(4)).
func bootID() string {
	if bootAtStart != "" {
		return bootAtStart
	}
	return readBootID() // /proc may have been mounted after the program started
}

// bootAtStart is read before the program can run out of descriptors. Without the boot id, every
// journal would seem to come from another boot.
var bootAtStart = readBootID()

func readBootID() string {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(b))
}

// pidNamespace is the inode number of our pid namespace (pid_namespaces(7)); 0 if not known.
var pidNamespace = sync.OnceValue(func() uint64 {
	var st unix.Stat_t
	if unix.Stat("/proc/self/ns/pid", &st) != nil {
		return 0
	}
	return st.Ino
})

// boottime is the time since the boot, including time in suspend (CLOCK_BOOTTIME).
func boottime() time.Duration {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
		panic(err) // cannot happen: Linux has had this clock since 2.6.39
	}
	return time.Duration(now.Nano())
}

// timeOfDay converts a time of CLOCK_BOOTTIME to the time of day.
func timeOfDay(at time.Duration) time.Time { return time.Now().Add(at - boottime()) }

package freezer

import (
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// bootID names this boot of the kernel (random(4)).
func bootID() string {
	if bootAtStart != "" {
		return bootAtStart
	}
	id, _ := procfs.BootID() // /proc may have been mounted after the program started
	return id
}

// bootAtStart is read before the program can run out of descriptors. Without the boot id, every
// journal would seem to come from another boot.
var bootAtStart, _ = procfs.BootID()

// pidNamespace is the inode number of our pid namespace (pid_namespaces(7)); 0 if not known.
var pidNamespace = sync.OnceValue(func() uint64 {
	inode, _ := procfs.Self.Namespace("pid")
	return inode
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

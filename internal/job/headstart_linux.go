package job

import (
	"os"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/host/threads"
)

// takeHeadStart decides whether a job with Options.Dormant is awake from the start. If so, it returns a function
// that leaves this right to the next job, and that may be called more than once. Otherwise it returns nil.
//
// Most jobs do not wait, and a dormant shepherd would only slow their start. But the request for a lock names the
// shepherd, which must therefore exist before we know. So one job of each user may wait awake: the one that has
// bound an abstract socket (unix(7)). Whoever else binds that name can only make jobs dormant.
func takeHeadStart() (end func()) {
	token, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	end = sync.OnceFunc(func() { _ = unix.Close(token) })
	err = unix.Bind(token, &unix.SockaddrUnix{Name: "@" + procfs.ShepherdName + "-awake/" + strconv.Itoa(os.Getuid())})
	if err != nil || !threads.Room(ampleTasks) {
		end()
		return nil
	}
	return end
}

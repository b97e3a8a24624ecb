package threads

import (
	"fmt"
	"os"
	"path"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// Room reports whether this process and its children may start n more tasks now. It takes none of them,
// so it cannot starve a program that is just starting. A limit that it cannot see counts as far away.
func Room(n int) bool {
	groups, _ := os.ReadFile(procfs.Self.Path("cgroup"))
	return cgroupsHaveRoom("/sys/fs/cgroup", string(groups), n) && userHasRoom(uint64(n))
}

// cgroupsHaveRoom checks pids.max of our cgroup and its ancestors. groups is the text of proc_pid_cgroup(5).
func cgroupsHaveRoom(root, groups string, n int) bool {
	_, own, found := strings.Cut(groups, ":pids:")
	if found { // version 1
		root += "/pids"
	} else {
		_, own, _ = strings.Cut("\n"+groups, "\n0::")
	}
	own, _, _ = strings.Cut(own, "\n")
	for dir := path.Clean("/" + own); ; dir = path.Dir(dir) {
		limit, limited := readNumber(root + dir + "/pids.max")
		if limited {
			used, _ := readNumber(root + dir + "/pids.current")
			if used+n > limit {
				return false
			}
		}
		if dir == "/" {
			return true
		}
	}
}

func readNumber(file string) (n int, ok bool) {
	text, _ := os.ReadFile(file)
	n, err := strconv.Atoi(strings.TrimSpace(string(text)))
	return n, err == nil
}

// userHasRoom checks RLIMIT_NPROC. The kernel does not show how many tasks a user has. So userHasRoom
// lowers the limit for a moment, and tries one fork, whose exec fails.
func userHasRoom(n uint64) bool {
	var limit unix.Rlimit
	err := unix.Getrlimit(unix.RLIMIT_NPROC, &limit)
	if err != nil || hostHasAtMost(limit.Cur-min(n, limit.Cur)) {
		return true
	}
	lower := unix.Rlimit{Cur: limit.Cur - min(n-1, limit.Cur), Max: limit.Max}
	err = unix.Setrlimit(unix.RLIMIT_NPROC, &lower)
	if err != nil {
		return true
	}
	_, err = syscall.ForkExec("", nil, nil)
	_ = unix.Setrlimit(unix.RLIMIT_NPROC, &limit) // a soft limit may always return to its former value
	return err != syscall.EAGAIN
}

// hostHasAtMost compares the number of all tasks of the host: see proc_loadavg(5).
func hostHasAtMost(tasks uint64) bool {
	text, _ := os.ReadFile("/proc/loadavg")
	_, rest, _ := strings.Cut(string(text), "/")
	var all uint64
	_, err := fmt.Sscan(rest, &all)
	return err == nil && 0 < all && all <= tasks
}

package versus

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/jepsen/internal/proc"
)

// stopWait is how long a process and its descendants may take to stop.
const stopWait = 5 * time.Second

// parseStat returns fields 3 and 4 of /proc/PID/stat, the state and the parent; see
// proc_pid_stat(5).
func parseStat(b []byte) (state byte, parent int, ok bool) {
	s := string(b)
	// Field 2 is the process's name in parentheses. The name may contain blanks and parentheses.
	i := strings.LastIndexByte(s, ')')
	if i < 0 {
		return 0, 0, false
	}
	f := strings.Fields(s[i+1:])
	if len(f) < 2 || len(f[0]) != 1 {
		return 0, 0, false
	}
	parent, err := strconv.Atoi(f[1])
	return f[0][0], parent, err == nil
}

// isAlive says whether a process exists and is not a zombie.
func isAlive(pid int) bool {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return false
	}
	state, _, ok := parseStat(b)
	return ok && state != 'Z' && state != 'X'
}

// family returns a process and all its descendants, parents before children.
func family(root int) []int {
	parents := map[int]int{}
	stats, _ := filepath.Glob("/proc/[0-9]*/stat") // the pattern is valid
	for _, path := range stats {
		b, err := os.ReadFile(path)
		if err != nil {
			continue // the process has ended
		}
		pid, err := strconv.Atoi(strings.Split(path, "/")[2])
		if _, parent, ok := parseStat(b); ok && err == nil {
			parents[pid] = parent
		}
	}
	return descend(root, parents)
}

func descend(root int, parents map[int]int) []int {
	all := []int{root}
	for i := 0; i < len(all); i++ {
		var children []int
		for pid, parent := range parents {
			if parent == all[i] && pid != all[i] {
				children = append(children, pid)
			}
		}
		slices.Sort(children)
		all = append(all, children...)
	}
	return all
}

// stopAll stops a lock client (root) and all its descendants. The lock client is stopped first, so
// that it cannot react to the stop of its command. stopAll returns when no thread of these
// processes runs any more.
func stopAll(root int) error {
	sent := map[int]bool{}
	for end := time.Now().Add(stopWait); time.Now().Before(end); time.Sleep(time.Millisecond) {
		moving := false
		for _, pid := range family(root) {
			if !sent[pid] {
				if err := unix.Kill(pid, unix.SIGSTOP); err != nil && !errors.Is(err, unix.ESRCH) {
					return fmt.Errorf("stop process %d: %w", pid, err)
				}
				sent[pid], moving = true, true // look again: the process may have forked before it stopped
			}
			moving = moving || !proc.Stopped(pid)
		}
		if !moving {
			return nil
		}
	}
	return fmt.Errorf("process %d and its children did not stop within %v", root, stopWait)
}

// continueAll undoes stopAll. It continues children first, so that no lock client sees its
// command stopped.
func continueAll(root int) {
	all := family(root)
	slices.Reverse(all)
	for _, pid := range all {
		_ = unix.Kill(pid, unix.SIGCONT) // the process may have ended
	}
}

// kill sends SIGKILL to each process. It ignores processes that have ended.
func kill(pids ...int) {
	for _, pid := range pids {
		_ = unix.Kill(pid, unix.SIGKILL)
	}
}

// reap waits for killed processes that became our children when their parents died. For other
// processes it does nothing.
func reap(pids []int) {
	for _, pid := range pids {
		for {
			if _, err := unix.Wait4(pid, nil, 0, nil); !errors.Is(err, unix.EINTR) {
				break
			}
		}
	}
}

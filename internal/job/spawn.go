package job

import (
	"os"
	"slices"
	"syscall"
	"time"
)

// Find looks the command up in PATH. If it is not there, Find returns the error that [Spawn]
// would return. For a name with a slash, Find checks nothing, and returns nil.
func Find(argv []string) error {
	_, err := lookPath(argv)
	return err
}

// Reap reaps the children of this process as they exit, and calls ended for each one. Reap returns
// nil as soon as ended returns false.
func Reap(ended func(pid int, status syscall.WaitStatus) bool) error {
	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &status, 0, nil)
		switch {
		case err == syscall.EINTR:
		case err != nil:
			return os.NewSyscallError("wait4", err)
		default:
			more := ended(pid, status)
			if !more {
				return nil
			}
		}
	}
}

// KillBelow kills all descendants of this process. It gives up after killPatience, and returns
// how many are left. On Linux, sudo first gets SIGTERM, which it passes on.
func KillBelow() (left int) {
	forRelay := askFirst(syscall.SIGTERM)
	for range int(killPatience / killInterval) {
		left = killDescendants(forRelay)
		if left == 0 {
			return 0
		}
		time.Sleep(killInterval)
	}
	return left
}

// descendants lists all living descendants of this process, without the outsiders.
func descendants() []process { return below(os.Getpid(), func(int) bool { return false }) }

// killDescendants sends one round of SIGKILL, and returns the number of our descendants.
func killDescendants(forRelay func(pid int) syscall.Signal) int {
	all := descendants()
	relays := relaysOf(all)
	for _, p := range all {
		if slices.Contains(relays, p.pid) {
			p.signal(forRelay(p.pid))
		} else {
			p.signal(syscall.SIGKILL)
		}
	}
	return len(all)
}

// The actions SIG_DFL and SIG_IGN of sigaction(2).
const (
	actionDefault = 0
	actionIgnore  = 1
)

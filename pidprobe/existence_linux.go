package pidprobe

import "golang.org/x/sys/unix"

// pidChecker is [Check] with a cache, for one worker of a Server. It caches the pidfds of up to
// 1,024 live processes, because poll(2) on a cached pidfd is three times as fast as opening a
// new one. It falls back to kill(2) only if pidfd_open(2) does not work, because kill(2)
// succeeds for zombies too.
type pidChecker struct {
	maxFD int                           // only pidfds below this are cached, to leave descriptors for other uses
	slots [1024]struct{ pid, fd int32 } // a pid has the slot pid % 1024; unused slots have pid 0
}

func newPidChecker() *pidChecker { return &pidChecker{maxFD: fdBudget()} }

func (c *pidChecker) check(pid int32) Verdict {
	s := &c.slots[int(pid)%len(c.slots)]
	if s.pid == pid && !ended(int(s.fd)) {
		return Alive
	}
	if s.pid != 0 {
		unix.Close(int(s.fd))
		s.pid = 0
	}
	fd, err := unix.PidfdOpen(int(pid), 0)
	switch {
	case err == unix.ESRCH:
		return Dead
	case err != nil:
		return checkWithoutPidfd(Process{PID: pid})
	case ended(fd):
		unix.Close(fd)
		return Dead
	case fd >= c.maxFD: // the kernel returns the lowest free number, so all below maxFD are in use
		unix.Close(fd)
	default:
		s.pid, s.fd = pid, int32(fd)
	}
	return Alive
}

func (c *pidChecker) close() {
	for i, s := range c.slots {
		if s.pid != 0 {
			unix.Close(int(s.fd))
			c.slots[i].pid = 0
		}
	}
}

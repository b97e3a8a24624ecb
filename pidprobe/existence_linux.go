package pidprobe

import "golang.org/x/sys/unix"

// pidChecker checks pids. It keeps the pidfds of up to 1,024 live processes that it has
// checked: poll(2) on a kept pidfd takes a third of the time that it takes to open a new one.
// pidChecker uses kill(2) only if pidfd_open(2) does not work, because kill(2) succeeds for
// zombies too.
type pidChecker struct {
	maxFD int                           // pidfds from this number on are not kept: the rest of the program needs descriptors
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
	case fd >= c.maxFD: // too many are in use: the kernel always gives the lowest free number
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

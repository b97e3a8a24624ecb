package job

import (
	"maps"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// The kernel does not tell a subreaper that it has adopted a process. So the census looks at
	// regular intervals.
	censusInterval = time.Second
	// daemonAge is how long a session must have been detached to count as a daemon.
	daemonAge = 2 * time.Second
	// maxDaemons limits the sessions that a census follows. Further daemons count as part of the job.
	maxDaemons = 1024
)

// A census tells the daemons that a job has started, such as ssh-agent, from its workers.
//
// A daemon leaves both its session and its parent. A worker may have a session of its own too, as
// under su or setsid -w, but it loses its parent only when the job is cut short. Afterwards the two
// look alike. So a session is a daemon's only if it was seen detached for daemonAge while the
// command ran undisturbed.
type census struct {
	own      []int             // sessions that never become daemons; the first is the wrapper's
	detached map[int]time.Time // when each session was first seen detached
}

// take looks at our children, and returns the sessions of the daemons.
func (c *census) take(command int) (daemons []int) {
	orphans := slices.DeleteFunc(children(), func(pid int) bool { return pid == command })
	detached := make(map[int]time.Time)
	for _, pid := range orphans {
		session := sessionOf(pid)
		if session <= 0 || slices.Contains(c.own, session) || len(detached) == maxDaemons {
			continue
		}
		// If the session's leader is still below the command, the job itself works in that session.
		// The shepherd of an inner job only looks like a daemon.
		if syscall.Kill(session, 0) == syscall.ESRCH || slices.Contains(orphans, session) && !isShepherd(session) {
			since, ok := c.detached[session]
			if !ok {
				since = time.Now()
			}
			detached[session] = since
		}
	}
	c.detached = detached
	for _, session := range slices.Sorted(maps.Keys(detached)) {
		if time.Since(detached[session]) >= daemonAge {
			daemons = append(daemons, session)
		}
	}
	return daemons
}

// claim is called with the processes that work when the job is cancelled. They stay part of the job,
// even if they lose their parents, and the command then takes a long time to clean up.
func (c *census) claim(workers []process) {
	c.own = c.own[:1]
	for _, p := range workers {
		if session := sessionOf(p.pid); !slices.Contains(c.own, session) {
			c.own = append(c.own, session)
		}
	}
}

// sessionOf returns the session of a process, or -1. The pid 0 means this process.
func sessionOf(pid int) int {
	session, err := unix.Getsid(pid)
	if err != nil {
		return -1
	}
	return session
}

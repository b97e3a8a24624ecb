package herd

import (
	"cmp"
	"slices"
	"time"
)

// This file has the rule of Terms.WaitSession, for the processes of a command that has ended by itself. No
// kill has orphaned them, so they need no census: a process that has left the job's session is a daemon.

// QuietTime is how long such work may take before the user is told of it.
const QuietTime = 1500 * time.Millisecond

const (
	// firstLook is the shortest time between two looks. The kernel does not report a call of setsid(2), and
	// a daemon may make that call after its parent has ended.
	firstLook = 2 * time.Millisecond
	// cancelLag is how long after the command's end a cancel may arrive that has caused this end.
	cancelLag = 100 * time.Millisecond
)

// work is the state of a job that waits for such processes.
type work struct {
	since, lookAt time.Duration
}

// awaitWork gets the children that are left. It looks no further if there are none.
func (s *step) awaitWork(left []Child) {
	w := &s.work
	s.Awaited, w.lookAt = false, 0
	if !s.WaitSession || s.WaitAll || s.CutShort() || s.doomed() || len(left) == 0 {
		return
	}
	daemons := s.departedSessions()
	s.Awaited = slices.ContainsFunc(left, func(c Child) bool { return !slices.Contains(daemons, c.Session) })
	if !s.Awaited {
		return
	}
	w.since = cmp.Or(w.since, s.now)
	waited := s.now - w.since
	w.lookAt = s.now + min(max(waited/2, firstLook), CensusInterval)
	if waited >= cancelLag { // a later cancel spares these daemons, whatever their age
		s.Daemons = daemons
	}
}

// departedSessions lists the sessions of the children that have left the job's session. The shepherd of an
// inner job only looks like a daemon, and so does an attached container.
func (s *step) departedSessions() (sessions []int) {
	for _, c := range s.view.Adopted() {
		departed := c.Session > 0 && c.Session != s.census.session && !c.Shepherd && !c.Attached
		if departed && !slices.Contains(sessions, c.Session) && len(sessions) < maxDaemons {
			sessions = append(sessions, c.Session)
		}
	}
	return sessions
}

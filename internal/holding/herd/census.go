package herd

import (
	"cmp"
	"slices"
	"time"
)

const (
	// CensusInterval is how often the census looks. The kernel does not tell a subreaper that it has
	// adopted a process.
	CensusInterval = time.Second
	// DaemonAge is how long a session must have been detached to count as a daemon.
	DaemonAge = 2 * time.Second
	// maxDaemons limits the sessions that a census follows. Further daemons count as part of the job.
	maxDaemons = 1024
)

// A census tells the daemons that a job has started, such as ssh-agent, from its workers.
//
// A daemon leaves both its session and its parent. A worker may have a session of its own too, as
// under su or setsid -w, but it loses its parent only when the job is cut short. Afterwards the two
// look alike. So a session is a daemon's only if it was seen detached for DaemonAge while the
// command ran undisturbed.
type census struct {
	at       time.Duration         // the next look
	session  int                   // the wrapper's
	claimed  []int                 // further sessions that never become daemons
	detached map[int]time.Duration // when each session was first seen detached
}

func (e Started) apply(s *step) {
	s.Command = e.Command
	if s.Rest != LeaveRest && !s.WaitAll && !s.AnyEnd {
		s.census = census{at: s.now + CensusInterval, session: e.Session}
	}
}

func (s *step) takeCensus() {
	c := &s.census
	if s.Ended || s.alone || s.doomed() {
		c.at = 0
	}
	if !s.due(c.at) {
		return
	}
	before := c.detached
	c.at, c.detached, s.Daemons = s.now+CensusInterval, make(map[int]time.Duration), nil
	for _, child := range s.view.Adopted() {
		session := child.Session
		// If the session's leader is still below the command, the job itself works in that session.
		// The shepherd of an inner job only looks like a daemon, and so does an attached container.
		detached := child.Leaderless || child.PID == session && !child.Shepherd
		own := child.PID == s.Command || session == c.session || slices.Contains(c.claimed, session)
		if !detached || own || child.Attached || child.Stopper || c.detached[session] != 0 || len(c.detached) == maxDaemons {
			continue
		}
		c.detached[session] = cmp.Or(before[session], s.now)
		if s.due(c.detached[session] + DaemonAge) {
			s.Daemons = append(s.Daemons, session)
		}
	}
}

// claimWorkers is called when the job is cancelled. Its workers stay part of the job, even if they
// lose their parents, and the command then takes a long time to clean up.
func (s *step) claimWorkers() {
	var sessions []int
	for _, p := range s.workers() {
		sessions = append(sessions, p.Session)
	}
	s.census.claimed = sessions
}

func (p *Progress) isDaemon(session int) bool { return slices.Contains(p.Daemons, session) }

// Workers returns a tree without the daemons, Podman's helpers, and their descendants.
func (p *Progress) Workers(tree []Process) (workers []Process) {
	ofDaemon := make(map[int]bool)
	for _, process := range tree {
		sparedHelper := !p.doomed() && slices.Contains(p.Helpers, process.PID)
		ofDaemon[process.PID] = ofDaemon[process.Parent] || p.isDaemon(process.Session) || sparedHelper
		if !ofDaemon[process.PID] {
			workers = append(workers, process)
		}
	}
	return workers
}

package jobtree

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
	s.Command, s.census.session = e.Command, e.Session
	if s.Rest != LeaveRest && !s.WaitAll && !s.AnyEnd {
		s.census.at = s.now + CensusInterval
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
	for _, session := range s.detachedSessions() {
		c.detached[session] = cmp.Or(before[session], s.now)
		if s.due(c.detached[session] + DaemonAge) {
			s.Daemons = append(s.Daemons, session)
		}
	}
}

// detachedSessions lists the sessions that are those of daemons, or will be after DaemonAge.
func (s *step) detachedSessions() (sessions []int) {
	c := &s.census
	for _, child := range s.view.Adopted() {
		session := child.Session
		// If the session's leader is still below the command, the job itself works in that session.
		// The shepherd of an inner job only looks like a daemon, and so does an attached container.
		detached := child.Leaderless || child.PID == session && !child.Shepherd
		own := child.PID == s.Command || session == c.session || slices.Contains(c.claimed, session)
		if !detached || own || child.Attached || child.Stopper || slices.Contains(sessions, session) || len(sessions) == maxDaemons {
			continue
		}
		sessions = append(sessions, session)
	}
	return sessions
}

// claimDaemons makes the daemons part of a job that must end, and ends the census. While the command still
// runs, no kill of it can have orphaned a worker. So a session of any age then counts as a daemon's.
func (s *step) claimDaemons() {
	var young []int
	if s.census.at != 0 && !s.Ended && !s.alone {
		young = slices.DeleteFunc(s.detachedSessions(), s.isDaemon)
	}
	if len(young) > 0 && s.view.State(Process{PID: s.Command}) == Gone {
		young = nil
	}
	s.Claimed, s.Daemons, s.census.at = slices.Concat(s.Claimed, s.Daemons, young), nil, 0
}

// excuseDaemons lets a job end if only the processes of OutOfReach are left. They would keep the lock for ever.
func (s *step) excuseDaemons() {
	if !s.Ended || s.Empty || len(s.Claimed) == 0 {
		return
	}
	workers, outOfReach := s.split(s.view.Tree())
	// The tree can miss a process that forks and exits. The list of children cannot: see Reaped.
	isUnknown := func(c Child) bool {
		return !c.Idle && !slices.ContainsFunc(outOfReach, func(p Process) bool { return p.PID == c.PID })
	}
	if len(workers) == 0 && len(outOfReach) > 0 && !slices.ContainsFunc(s.view.Children(), isUnknown) {
		s.Empty, s.Working = true, false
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

// Workers returns a tree without the daemons, Podman's helpers, their descendants, and [Progress.OutOfReach].
func (p *Progress) Workers(tree []Process) []Process {
	workers, _ := p.split(tree)
	return workers
}

// OutOfReach returns the processes of claimed daemons that no signal reaches. When the job is stuck, it adds
// their descendants, because a service replaces its killed children.
func (p *Progress) OutOfReach(tree []Process) []Process {
	_, outOfReach := p.split(tree)
	return outOfReach
}

func (p *Progress) split(tree []Process) (workers, outOfReach []Process) {
	ofDaemon, claimed, excused := make(map[int]bool), make(map[int]bool), make(map[int]bool)
	for _, process := range tree {
		pid, parent := process.PID, process.Parent
		sparedHelper := !p.doomed() && slices.Contains(p.Helpers, pid)
		ofDaemon[pid] = ofDaemon[parent] || p.isDaemon(process.Session) || sparedHelper
		claimed[pid] = claimed[parent] || slices.Contains(p.Claimed, process.Session)
		replaceable := p.Stuck && excused[parent]
		excused[pid] = claimed[pid] && process.Barred || replaceable
		switch {
		case excused[pid]:
			outOfReach = append(outOfReach, process)
		case !ofDaemon[pid]:
			workers = append(workers, process)
		}
	}
	return workers, outOfReach
}

package jobtree

import (
	"slices"
	"syscall"
	"time"
)

const (
	// CheckInterval is how often a paused job tree looks for a new deadline, and at its loose members.
	CheckInterval = 100 * time.Millisecond
	// timePerLoose lengthens that interval for a job with many loose members, which bounds the
	// processor time of a pause.
	timePerLoose = 5 * time.Millisecond
	// passInterval is how often a paused job tree lists all its processes without a reason. Only a
	// process that pins the job can have added any.
	passInterval = 15 * time.Second
	// sparedInterval is how often a job tree looks whether a late job must still be spared.
	sparedInterval = time.Second
)

// pause is the state of a paused job.
type pause struct {
	outer   int             // how many outer jobs want a pause
	members []*member       // parents first
	byPID   map[int]*member // the same

	passAt, checkAt time.Duration
	abortAt         time.Duration // the end of the grace, if the job was cancelled during this pause
}

// member is a process of a paused job.
type member struct {
	Process
	refused bool // it cannot be seized
	ours    bool // we have sent it SIGSTOP
	still   bool // it did not run at the last check
	awaited bool // a child's SIGSTOP has waited for it since it began to run
}

// loose reports whether the member may run: SIGCONT or its tracer can continue it, or it is still in a
// system call, which may be a fork.
func (m *member) loose() bool { return m.refused || m.Traced || !m.still }

func (e OuterPause) apply(s *step) {
	if e.Begins {
		s.pause.outer++
	} else {
		s.pause.outer--
	}
	s.pause.passAt = s.now // an outer pause adds the freed processes, and our own deadline may have passed during it
	if e.Killed {          // the outer job's paused processes die with their job tree
		s.lose()
	}
}

func (Continued) apply(s *step) { s.pause.checkAt = s.now }

func (Released) apply(s *step) { s.Releasing = false }

// keepDeadline brings the job in line with its deadline, and with the pauses of outer jobs.
func (s *step) keepDeadline() {
	wanted := !s.finished() && (s.late || s.pause.outer > 0)
	spared := wanted && s.spares()
	wanted = wanted && !spared
	switch {
	case wanted && s.late && !s.Pause:
		s.Expired = true
		s.lose()
	case wanted && s.doomed():
		s.kill()
	case wanted && s.due(s.pause.abortAt):
		s.abort()
	case wanted:
		s.hold()
		return
	case s.Held && !s.doomed():
		s.resume()
	}
	s.pause = pause{outer: s.pause.outer}
	if spared {
		s.pause.passAt = s.now + sparedInterval
	}
	if s.Releasing && !wanted {
		s.do(Release, Process{})
		s.pause.checkAt = s.now + CheckInterval
	}
}

// spares reports whether a late job runs on. Its lock cannot move, and a pause could harm it.
func (s *step) spares() bool {
	return s.Pause && !s.Held && s.pause.outer == 0 && !s.doomed() &&
		s.view.PinConfirmed() && slices.ContainsFunc(s.view.Tree(), Process.Watched)
}

// hold begins or keeps a pause.
func (s *step) hold() {
	p := &s.pause
	if !s.Held {
		s.Held, s.Releasing = true, false
		p.passAt, p.checkAt = s.now, s.now+CheckInterval
	}
	switch {
	case s.due(p.passAt):
		s.pass()
	case s.due(p.checkAt):
		s.check()
	}
}

// pass stops the processes that are not members yet, daemons too. They may fork meanwhile, so passes
// follow each other until one finds nothing new.
func (s *step) pass() {
	p := &s.pause
	p.members = slices.DeleteFunc(p.members, func(m *member) bool { return s.view.State(m.Process) == Gone })
	p.byPID = make(map[int]*member)
	for _, m := range p.members {
		p.byPID[m.PID] = m
	}
	found, view := false, s.view
	if p.outer > 0 { // the freed processes still belong to the outer job, which leaves their pause to us
		view = s.withFreed
	}
	for _, process := range view.Tree() {
		if process.Barred || p.byPID[process.PID] != nil {
			continue
		}
		m := &member{Process: process}
		p.members, p.byPID[m.PID], found = append(p.members, m), m, true
		s.do(Seize, process)
	}
	if !found {
		s.Paused, p.passAt = s.late, s.now+passInterval
	}
}

// check stops the loose members that run. If one has run since the last check, it may have forked.
func (s *step) check() {
	p := &s.pause
	var cost time.Duration
	for _, m := range p.members {
		if !m.loose() {
			continue
		}
		still := s.view.State(m.Process) != Running
		if still != m.still {
			m.still, m.awaited, p.passAt = still, false, s.now
		}
		if !still {
			s.do(Seize, m.Process)
		}
		if m.loose() {
			cost += timePerLoose
		}
	}
	p.checkAt = s.now + max(CheckInterval, cost)
}

// SIGSTOP is the fallback for a process that cannot be seized.
func (e Refused) apply(s *step) {
	m := s.pause.byPID[e.PID]
	m.refused = true
	if s.view.State(m.Process) == Stopped {
		return
	}
	// sg, su and shells stop themselves, or go on to the next command, when they see a stopped child.
	if parent := s.pause.byPID[m.Parent]; parent != nil && !parent.awaited {
		parent.awaited = true
		s.do(Await, parent.Process)
	}
	// A process has at most one SIGCHLD pending. This one has no cause, and hides that of the stop.
	if parent := s.pause.byPID[m.Parent]; parent != nil && m.Watcher == m.Parent {
		s.send(syscall.SIGCHLD, parent.Process)
	}
	m.ours = true
	s.send(syscall.SIGSTOP, m.Process)
}

// resume ends a pause. Children go first, so that no parent sees a stopped child.
func (s *step) resume() {
	for _, m := range slices.Backward(s.pause.members) {
		if m.ours {
			s.send(syscall.SIGCONT, m.Process)
		}
	}
	s.Held, s.Paused, s.Releasing = false, false, true
}

package jobtree

import (
	"cmp"
	"slices"
	"time"
)

// This file has the rule of Terms.WaitSession, for the processes of a command that has ended by itself.

// QuietTime is how long such work may take before the user is told of it.
const QuietTime = 1500 * time.Millisecond

const (
	// firstLook is the shortest time between two looks. The kernel reports no call of setsid(2) or close(2),
	// and a daemon may make these calls after its parent has ended.
	firstLook = 2 * time.Millisecond
	// cancelLag is how long after the command's end a cancel may arrive that has caused this end.
	cancelLag = 100 * time.Millisecond
)

// A CommandEnd has the facts that decide which orphans of a command are its work. The keeper of a command without
// a shepherd and the runner of checkpoints use this rule too.
type CommandEnd struct {
	Session int   // the job's
	Failed  bool  // the command is not known to have ended with status 0
	Daemons []int // the sessions that a census has found

	ByDescriptor bool // see Terms
}

// Free returns the orphans that keep no lock. An orphan may fork and exit meanwhile, so the caller
// must list them again afterwards, and count each new one as work.
func (e CommandEnd) Free(orphans []Child, view OrphanView) (free Freed) {
	led, working := make(map[int]bool), make(map[int]bool) // by session
	for _, c := range orphans {
		if e.Failed && c.PID == c.Session { // su may leave its shell as a zombie
			led[c.Session] = view.State(Process{PID: c.PID}) != Gone
		}
	}
	var idle []Child
	for _, c := range orphans {
		if e.isWork(c, led[c.Session], view) {
			working[c.Session] = true
		} else {
			idle = append(idle, c)
		}
	}
	for _, c := range idle {
		if e.ByDescriptor && c.PID == c.Session && working[c.Session] { // its pid would free the whole session
			continue
		}
		free = append(free, c.PID)
		// A living leader is freed by its own pid, or else it belongs to the work, as the shell of a running su does.
		isOther := c.Session != e.Session && c.Session != c.PID && !working[c.Session]
		if isOther && view.State(Process{PID: c.Session}) == Gone {
			free = append(free, c.Session)
		}
	}
	return free
}

// isWork judges one orphan. isLed says that the leader of its session is a living orphan too, as with most daemons.
func (e CommandEnd) isWork(c Child, isLed bool, view OrphanView) bool {
	switch {
	case c.Session < 0: // the host does not show it
		return true
	case c.Shepherd, c.Attached: // they only look like daemons
		return true
	case c.Session == e.Session:
		return e.Failed && !e.ByDescriptor || view.MayHoldPipe(c.PID)
	case e.ByDescriptor:
	case !e.Failed, isLed, slices.Contains(e.Daemons, c.Session):
		return false
	}
	// A worker below su -c has lost the leader of its session. An orphan that has ended may have left such a worker,
	// so it must not free that session.
	return view.MayHoldPipe(c.PID) || view.State(Process{PID: c.PID}) == Gone
}

// work is the state of a job whose command has left processes.
type work struct {
	since, lookAt time.Duration
}

// awaitWork looks no further if no child is left.
func (s *step) awaitWork(anyLeft bool) {
	w := &s.work
	s.Awaited, w.lookAt = false, 0
	if !s.WaitSession || s.WaitAll || s.CutShort() || s.doomed() || !anyLeft {
		return
	}
	end := CommandEnd{Session: s.census.session, Failed: s.Status != 0, Daemons: s.Daemons, ByDescriptor: s.ByDescriptor}
	free := end.Free(slices.DeleteFunc(s.view.Adopted(), func(c Child) bool { return c.Idle }), s.view)
	s.Awaited = slices.ContainsFunc(s.view.Children(), func(c Child) bool { return !c.Idle && !free.hasChild(c) })
	w.since = cmp.Or(w.since, s.now)
	waited := s.now - w.since
	if s.Awaited {
		w.lookAt = s.now + min(max(waited/2, firstLook), CensusInterval)
	}
	if waited >= cancelLag && !s.Held { // a seized process would die with its tracer
		s.Daemons, s.Freed = nil, slices.Concat(s.Freed, free)
	}
}

// freeBefore takes a look before an event that may end or pause the work. The last look may be a second old.
func (s *step) freeBefore(e Event) {
	switch e.(type) {
	case Order, Survived, Tick:
		if s.work.since != 0 && !s.CutShort() && !s.doomed() && !s.Held {
			s.countRest()
		}
	}
}

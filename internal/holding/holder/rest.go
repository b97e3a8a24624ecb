package holder

import "time"

// This file has the rules that keep the cluster informed of the rest of a job: the processes and
// containers that go on after the command. The holder works in rounds. Each round moves the hold if that
// is needed, and then names the rest.

// The first round comes after firstRound, when most jobs have already ended. A hold without an anchor
// waits only two seconds for its move. Later rounds become rarer, because each change costs a log entry.
const (
	firstRound = 50 * time.Millisecond
	lastRound  = 5 * time.Second
)

// rest is the state of the rounds.
type rest struct {
	begun    bool
	at       time.Duration // the next round; 0 while one is under way, and after the last one
	interval time.Duration // the pause before the latest round; 0 makes the next pause firstRound

	// Users kill the pid that a lock names. If that were the last of lockersh and the shepherd, the job
	// would run on unwatched. So the last of the two moves the hold to an idle process, the decoy.
	needsDecoy bool
	moving     bool // the cluster has yet to accept the move to the latest decoy
}

func (s *step) beginRest() {
	if !s.rest.begun {
		s.rest.begun = true
		s.planRound()
	}
}

func (s *step) planRound() {
	r := &s.rest
	r.interval = min(max(2*r.interval, firstRound), lastRound)
	r.at = s.now + r.interval
}

func (HolderKilled) apply(s *step) {
	r := &s.rest
	r.needsDecoy, r.interval = true, 0
	if r.at != 0 {
		s.planRound()
	}
	s.beginRest()
}

func (s *step) describeRestWhenDue() {
	r := &s.rest
	if !s.due(r.at) {
		return
	}
	r.at = 0
	if r.needsDecoy || r.moving {
		s.do(MoveHold{NewDecoy: r.needsDecoy})
		r.needsDecoy, r.moving = false, true
	} else {
		s.do(NameRest{})
	}
}

func (e Moved) apply(s *step) {
	switch e.Reply {
	case Accepted:
		s.rest.moving = false
		s.do(NameRest{})
	case Failed:
		s.planRound()
	case Impossible:
	}
}

func (e Named) apply(s *step) {
	if e.Reply != Impossible {
		s.planRound()
	}
}

package holder

import (
	"syscall"
	"time"
)

// This file has the rules for a job that was cut short, and whose client has died without its container. No relay
// knows that container, so nothing can end it, or show its end. The hold is therefore left to a person.

// ClientKilled precedes the answer to [PollContainers] if the job has such a client.
type ClientKilled struct{}

// Strand takes the place of [Release]. It makes the hold outlast its process, and tries for at most the time
// Patience. The answer is [Stranded].
type Strand struct{ Patience time.Duration }

func (Strand) action() {}

// Stranded is the answer to [Strand].
type Stranded struct{ Reply Reply }

func (ClientKilled) apply(s *step) {
	s.ending.abandons, s.ending.clientKilled = true, true
	if s.result.Status == 0 { // the work is not done
		s.result.Status = 128 + int(syscall.SIGTERM)
	}
}

// mustStrand reports whether the lock stays after the end of the job.
func (s *step) mustStrand() bool {
	overlapAccepted := s.loss.Cause == CauseBroken || s.metOwnLimit()
	return s.ending.clientKilled && !s.holdOver && !overlapAccepted
}

// strand is given the patience of a release. The shepherd tries longer, because its exit might free the lock.
func (s *step) strand(patience time.Duration) {
	if s.role == shepherd {
		patience = LongReleaseTime
	}
	s.do(Strand{Patience: patience})
}

func (e Stranded) apply(s *step) {
	if e.Reply == Impossible {
		s.ending.clientKilled = false
		s.reportAbandoned()
		s.release(s.jobRelease(ReleaseTime))
		return
	}
	s.tell(LockStays)
	if e.Reply == Failed && s.role == wrapper {
		s.do(Leave{})
		return
	}
	s.exit(s.result.Status)
}

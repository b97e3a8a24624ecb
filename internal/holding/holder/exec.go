package holder

import "time"

// This file has the rules of the keeper, which watches a command of --exec from outside. The keeper has
// no output, and nobody reads its exit status.

// doubtTime is how long the keeper waits to see the end of a command that the cluster has reported dead.
const doubtTime = time.Second

// lostForExec ends the command, unless the loss only means that the command has ended.
//
// On a host without a node, the hold has no anchor, and ends with the command's own process. Such a loss
// is normal, so the processes that the command has left may run on. But a false report must not leave the
// command running without its lock, so the keeper checks it.
func (s *step) lostForExec() {
	if s.loss.Cause == CauseProcess && !s.terms.WaitAll {
		s.doubtUntil = s.now + doubtTime
		s.do(WatchCommand{})
	} else {
		s.endCommand()
	}
}

func (s *step) endDoubtWhenDue() {
	if s.due(s.doubtUntil) {
		s.doubtUntil = 0
		s.endCommand()
	}
}

func (s *step) endCommand() {
	if s.loss.Cause != CauseSuspended {
		s.do(RunHook{Cause: s.loss.Cause})
	}
	s.do(EndJob{})
}

// confirmEnd is called if the cluster was right about the command's end. The release only tells how it has ended. If the
// hold still stands, it stays for guests alone, and no release ends it.
func (s *step) confirmEnd() {
	s.doubtUntil = 0
	s.releaseExec()
}

func (s *step) endExec(survivors int) {
	if s.doubtUntil != 0 {
		s.confirmEnd()
		return
	}
	s.result.Survivors = survivors
	s.endWork()
}

func (s *step) releaseExec() {
	if s.result.Survivors > 0 { // they have the anchor, and keep the lock as long as the cluster allows
		s.exit(StatusLost)
		return
	}
	s.beginRelease()
	s.release(s.execRelease(ReleaseTime))
}

func (s *step) execRelease(patience time.Duration) Release {
	r := Release{As: NoResult, Patience: patience}
	switch {
	case s.loss.Cause == CauseLimit: // the cluster counts no outage, so it may not have reached the limit
		r.As, r.Status = Finished, StatusLost
	case s.hasStatus && (s.result.Status != 0 || !s.flush.failed):
		r.As, r.Status = Finished, s.result.Status
	case s.died:
		r.As = Died
	case s.flush.failed:
		r.As, r.Status = Finished, StatusOutputLost
	}
	return r
}

// releasedForExec also repeats the unanswered release of an ending hold, because only the keeper may know of that loss.
func (s *step) releasedForExec(e Released) {
	if e.Outcome == Unconfirmed || e.Outcome == AlreadyLost && e.TimedOut {
		s.do(Deliver{s.execRelease(LongReleaseTime)})
		s.exit(StatusUnavailable)
	} else {
		s.exit(0)
	}
}

package holder

import "time"

// This file has the rules for a job that is saved to give way. A drain may let the job run on if that fails, and
// only the cluster knows whether this one does. So the first try for a drain ends no job.
//
// After a failure, lockersh asks the lock table whether the hold may stay. The table withdraws the notice of a drain.
// If the hold must also end for another cause, such as an urgent waiter, lockersh tries once more, and then ends the
// job. Without an answer, the job runs on.

// stayInterval is the pause before [AskToStay] is repeated. Without an answer, the job runs on.
const stayInterval = time.Second

// givingWay is the state of a job that should let another job have the lock.
type givingWay struct {
	saving  bool          // the runner was asked to save the job
	savedBy time.Duration // when the job is ended without that checkpoint, or asks to stay
	ended   bool          // the job has no checkpoints, and was ended as after a loss

	mayStay bool // the cluster has not refused that yet
	failed  bool // the checkpoint of TrySaving has failed
	asking  bool // AskToStay has no result yet
	next    Loss // a request that may be newer than an accepted AskToStay
}

func (s *step) canGiveWay() bool { return s.phase == working && !s.lossKnown }

func (e AskedToGiveWay) apply(s *step) {
	g := &s.givingWay
	switch {
	case !s.canGiveWay():
	case g.saving:
		g.next = e.Why
	default:
		*g = givingWay{saving: true, savedBy: s.saveDeadline(), mayStay: e.Why.Cause == CauseDrained}
		s.do(Tell{News: GivingWay, Loss: e.Why})
		if g.mayStay {
			s.do(TrySaving{})
		} else {
			s.do(SaveJob{})
		}
	}
}

func (s *step) saveDeadline() time.Duration { return s.now + s.terms.Checkpoints.Wait + saveTime }

func (NotSaved) apply(s *step) {
	if s.givingWay.mayStay && s.canGiveWay() {
		s.givingWay.failed = true
		s.askToStay()
	}
}

func (s *step) askToStay() {
	if g := &s.givingWay; !g.asking {
		g.asking, g.savedBy, g.next = true, 0, Loss{}
		s.do(AskToStay{})
	}
}

func (e Stayed) apply(s *step) {
	g := &s.givingWay
	g.asking = false
	switch {
	case !s.canGiveWay():
	case e.Reply == Failed:
		g.savedBy = s.now + stayInterval
	case e.Reply == Impossible && g.failed:
		g.mayStay, g.savedBy = false, s.saveDeadline()
		s.do(SaveJob{})
	case e.Reply == Impossible:
		s.endUnsaved()
	case !g.failed: // the slow checkpoint goes on, and may still end the job
		g.savedBy = s.saveDeadline()
	default:
		next := g.next
		*g = givingWay{}
		s.tell(Staying)
		if next.givesWay() {
			AskedToGiveWay{next}.apply(s)
		}
	}
}

func (s *step) endUnsavedWhenDue() {
	switch {
	case !s.due(s.givingWay.savedBy):
	case s.givingWay.mayStay:
		s.askToStay()
	default:
		s.endUnsaved()
	}
}

func (s *step) endUnsaved() {
	s.givingWay.savedBy, s.givingWay.mayStay = 0, false
	s.tell(NotSavedInTime)
	s.warnRunner()
	s.do(EndJob{})
}

package holder

import (
	"syscall"
	"time"
)

// Holder is the state of the rules. Make one with the function for its start state.
type Holder struct {
	terms Terms
	role  role
	phase phase

	anchored   bool   // a node watches the job, and gave it an anchor at the start
	result     Result // the latest news of the job's end
	hasStatus  bool   // see JobEnded.HasStatus
	died       bool   // see JobEnded.Died
	unfinished bool   // see JobEnded.Unfinished
	loss       Loss   // the cause of Lost
	lossKnown  bool   // this process, or lockersh before it, has dealt with a loss
	holdOver   bool   // the cluster no longer keeps the lock for this work

	ending     ending
	givingWay  givingWay
	leaving    leaving
	containers containers
	flush      flush
	rest       rest
	anchor     anchor
	doubtUntil time.Duration // see lostForExec
	patience   time.Duration // of the release that is under way
}

// role says which process runs the rules.
type role int

const (
	wrapper  role = iota // lockersh, above a shepherd and its job
	shepherd             // the shepherd, after the end of lockersh
	keeper               // the process beside a command of --exec
	stdio                // lockersh, below the caller of --stdio
)

// phase says how far the hold has got. It only moves forward.
type phase int

const (
	working phase = iota
	draining
	flushing
	releasing
	done
)

// ForCommand is the start state of lockersh when its command has started. anchored says whether the node
// of this host has given the job an anchor.
func ForCommand(t Terms, anchored bool) *Holder {
	return &Holder{terms: t, role: wrapper, anchored: anchored}
}

// ForMovedJob is the start state of lockersh when a job of lockctl restart runs again. The terms come
// from [MovedTerms]. From here on, such a job is like any other command.
func ForMovedJob(t Terms, anchored bool) *Holder { return ForCommand(t, anchored) }

// MovedTerms returns the terms of a job of lockctl restart. Of its first lockersh's options, the cluster
// has kept only the failover time and the notice.
func MovedTerms(failover, notice time.Duration) Terms {
	return Terms{Failover: failover, Grace: GraceWithin(notice), LostSignal: syscall.SIGTERM}
}

// ForShepherd is the start state of the shepherd when lockersh has been killed, or has left the job to it.
// lossKnown says that lockersh had already begun to end the job after a loss.
func ForShepherd(t Terms, lossKnown bool) *Holder {
	t.Checkpoints = Checkpoints{SavedStatus: t.Checkpoints.SavedStatus, NotHereStatus: t.Checkpoints.NotHereStatus, NoRun: t.Checkpoints.NoRun}
	return &Holder{terms: t, role: shepherd, lossKnown: lossKnown}
}

// ForExec is the start state of the keeper when the command of --exec has started. The keeper holds the
// anchor that lockersh has passed to it, and never takes another one.
func ForExec(t Terms) *Holder { return &Holder{terms: t, role: keeper} }

// ForCaller is the start state of lockersh --stdio when it has told its caller of the grant.
// For flushes, see Terms.
func ForCaller(anchored, flushes bool) *Holder {
	return &Holder{terms: Terms{Flushes: flushes}, role: stdio, anchored: anchored}
}

// Step applies an event at the time now, which is a positive reading of a monotonic clock.
func (h *Holder) Step(now time.Duration, e Event) []Action {
	if h.phase == done {
		return nil
	}
	s := &step{Holder: h, now: now}
	e.apply(s)
	return s.actions
}

// Next returns when the holder needs a [Tick], or 0 if it needs none.
func (h *Holder) Next() (next time.Duration) {
	if h.phase >= releasing {
		return 0
	}
	for _, at := range []time.Duration{h.anchor.takeAt, h.rest.at, h.givingWay.savedBy, h.leaving.at, h.containers.pollAt, h.doubtUntil, h.flush.giveUpAt} {
		if at != 0 && (next == 0 || at < next) {
			next = at
		}
	}
	return next
}

// step is a Holder during one call of Step.
type step struct {
	*Holder
	now     time.Duration
	actions []Action
}

func (s *step) do(actions ...Action) { s.actions = append(s.actions, actions...) }

func (s *step) tell(news News) { s.do(Tell{News: news}) }

// due reports whether a time is set, and has come.
func (s *step) due(at time.Duration) bool { return at != 0 && at <= s.now }

func (Started) apply(s *step) {
	switch {
	case s.role == shepherd:
		// The end of lockersh has closed its anchor, and users would kill the shepherd next if the hold went on naming it.
		s.rest.needsDecoy = true
		s.beginRest() // the command may live on, as sudo does until its work has ended
		if !s.terms.LeftWork {
			s.cutShort(syscall.SIGTERM, true)
		}
		s.do(TakeAnchor{})
	case s.anchored:
		s.do(WatchAnchor{})
	}
	s.beginWrites()
}

// The actions that have an answer come last, because the answer may end the hold.
func (Tick) apply(s *step) {
	if s.phase >= releasing {
		return
	}
	s.takeAnchorWhenDue()
	s.describeRestWhenDue()
	s.endUnsavedWhenDue()
	s.endDoubtWhenDue()
	s.leaveWhenDue()
	s.pollWhenDue()
	s.abandonFlushWhenDue()
}

func (e Lost) apply(s *step) {
	if s.phase >= releasing {
		return
	}
	s.loss, s.holdOver = e.Loss, !e.Ending
	switch {
	case s.phase == flushing:
		s.lostWhileFlushing(e.Ending)
	case s.role == stdio:
		s.lostForCaller(e.Ending)
	case s.role == keeper:
		s.lostForExec()
	case s.phase == draining:
		s.lostWhileDraining()
	default:
		s.lostWhileWorking()
	}
}

func (NoticeOver) apply(s *step) {
	s.holdOver = true
	s.limitFlush()
	if s.role == stdio && s.phase == working && s.loss.hasNotice() {
		s.do(Tell{News: LockLost, Loss: s.loss})
	}
}

func (e Signalled) apply(s *step) {
	switch {
	case s.phase >= releasing:
	case s.role == stdio:
		s.tell(SignalIgnored)
	case s.phase == draining:
		s.cancelWhileDraining()
	case s.phase == flushing:
		s.cancelWhileFlushing(e)
	default:
		s.cancelWhileWorking(e.Signal)
	}
}

func (e CommandEnded) apply(s *step) {
	switch {
	case s.role != keeper:
		s.beginRest()
	case s.doubtUntil != 0:
		s.died, s.hasStatus, s.result.Status = e.Died, e.HasStatus, e.Status
		s.confirmEnd()
	}
}

func (e JobEnded) apply(s *step) {
	switch {
	case s.phase != working:
	case s.role == keeper:
		s.died = e.Died || e.Lost && s.loss.Cause == CauseProcess // the cause alone does not show that the job was cut short
		s.hasStatus, s.result.Status = e.HasStatus, e.Status
		s.endExec(e.Survivors)
	default:
		s.unfinished = e.Unfinished
		if e.NoRun { // the shepherd may have to release the lock
			s.terms.Checkpoints.NoRun = true
			s.do(PrepareTakeover{Terms: s.terms})
		}
		s.drain(e)
	}
}

func (e Released) apply(s *step) {
	if e.Outcome == Unconfirmed {
		s.do(Tell{News: ReleaseFailed, Patience: s.patience, Err: e.Err})
	}
	switch s.role {
	case stdio:
		s.releasedForCaller(e.Outcome)
	case keeper:
		s.releasedForExec(e)
	default:
		s.releasedForJob(e.Outcome)
	}
}

// beginRelease ends everything that would still change the hold.
func (s *step) beginRelease() {
	s.phase = releasing
	s.do(EndTasks{})
}

func (s *step) release(r Release) {
	s.patience = r.Patience
	s.do(r)
}

func (s *step) exit(status int) {
	s.phase = done
	s.do(Exit{
		Status: status, Interrupted: s.result.Interrupted,
		Cancelled: s.ending.cancelled, GaveWay: s.givingWay.saving && !s.lossKnown,
	})
}

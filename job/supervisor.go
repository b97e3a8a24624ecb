package job

import (
	"os"
	"os/signal"
	"syscall"
	"time"
)

// phase says how far the command has got. It only moves forward.
type phase int

const (
	phaseAtGate   phase = iota // the process waits for Open or Abandon
	phaseStarting              // Open is under way, and has not handed over the witness yet
	phaseRunning               // signals are passed on to the command
	phaseReaped                // the command has ended; its descendants may still run
)

// A signal that kills the command may kill its other processes a little later. dyingTime is how
// long we wait for them to die, before the job counts as lingering.
const dyingTime = 100 * time.Millisecond

// supervisor is the state of the goroutine that follows a job from start to end. That goroutine
// deals with signals and the terminal, gives orders to the herd, and fills in Job.exit.
type supervisor struct {
	*Job
	herd        herd
	phase       phase
	reaping     bool  // the goroutine that sends to Job.changes runs
	reapedEarly []int // other children that were reaped in phaseStarting; one may be the witness

	shepherded bool          // a shepherd lives, and has the herd
	reports    <-chan report // nil before phaseRunning, and without a shepherd
	stops      int           // report.Stops of the last report
	holding    bool          // we have stopped the command, because the shepherd was stopped

	// These three are nil before phaseRunning.
	witness *witness
	signals <-chan os.Signal // signals to pass on
	halts   chan os.Signal   // SIGTSTP, SIGCONT and SIGWINCH (see stops)

	late         chan lateSignal              // signals that we passed on, and that the witness may receive late
	groupSignals map[syscall.Signal]time.Time // when each signal was last sent to the whole group
	stoppedToo   bool                         // the command was stopped, and we have stopped ourselves
	resumed      time.Time                    // when we were last continued

	nextLinger <-chan time.Time // when to send to Job.lingers; stays set after it has fired
}

func newSupervisor(j *Job) *supervisor {
	return &supervisor{
		Job: j, herd: herd{terms: j.opts.terms(), progress: progress{Command: j.command}},
		reaping: true, shepherded: j.link != nil,
		late: make(chan lateSignal, lastSignal), groupSignals: make(map[syscall.Signal]time.Time),
	}
}

// run handles the job's events until the job is done.
func (s *supervisor) run() {
	for s.reaping && !s.isDone() {
		s.publish()
		s.step()
	}
	s.publish()
	s.finish()
	for s.reaping {
		s.stepAfterDone()
	}
	s.deadline.close()
}

func (s *supervisor) isDone() bool { return s.herd.over() || s.herd.Lost && s.herd.Stuck }

// publish makes the herd's progress known to [Job.Running] and [Job.Lingers].
func (s *supervisor) publish() {
	h := &s.herd
	if old := s.latest.Swap(new(h.progress)); old.Paused != h.Paused && s.opts.Pause != nil {
		s.opts.Pause(h.Paused)
	}
	if s.nextLinger == nil && h.cutShort() && (h.Rest == AwaitRest && !h.WaitAll || h.Stuck) {
		s.nextLinger = time.After(dyingTime)
	}
}

// step handles one event.
func (s *supervisor) step() {
	select {
	case <-s.opened:
		s.phase = max(s.phase, phaseStarting)
	case w := <-s.running:
		s.begin(w)
	case c, ok := <-s.changes:
		if s.reaping = ok; ok {
			s.childChanged(c)
			s.reaping = s.shepherded || !s.herd.over()
			s.resume <- s.reaping
		}
	case r, ok := <-s.reports:
		if ok {
			s.reported(r)
		} else {
			s.reports = nil
		}
	case sig := <-s.signals:
		s.passOn(sig.(syscall.Signal))
	case sig := <-s.halts:
		if s.phase == phaseRunning {
			s.passOnHalt(sig.(syscall.Signal))
		}
	case o := <-s.orders:
		s.tell(o)
	case l := <-s.late:
		s.checkWitness(l)
	case <-when(!s.herd.Lost && (s.phase >= phaseRunning || !s.shepherded), s.lost):
		s.endWitness()
		s.tell(order{Lose: true})
	case <-s.herd.wake:
		s.herd.tick()
	case <-s.herd.alarm:
		s.herd.review()
	case <-s.herd.again:
		s.herd.review()
	case p := <-s.herd.outer:
		s.herd.followOuter(p)
	case <-s.nextLinger:
		if !s.herd.Lost && len(s.lingers) == 0 {
			s.lingers <- s.result()
		}
	case <-when(s.shepherded, s.leave):
		s.leaveShepherd()
	}
}

// stepAfterDone handles one event while the shepherd waits for [Job.Close], or while processes that
// have survived SIGKILL are left.
func (s *supervisor) stepAfterDone() {
	select {
	case c, ok := <-s.changes:
		if s.reaping = ok; !ok {
			return
		}
		if s.shepherded && c.pid == s.pid && c.ended() {
			s.reaping = false
			s.forgetShepherd()
		}
		s.resume <- s.reaping
	case <-when(s.shepherded, s.leave):
		s.leaveShepherd()
	case <-when(s.shepherded, s.dismiss):
		_ = syscall.Kill(s.pid, syscall.SIGKILL)
	}
}

// when returns c if the condition holds, and otherwise a channel that is never ready.
func when(condition bool, c <-chan struct{}) <-chan struct{} {
	if condition {
		return c
	}
	return nil
}

// tell gives an order to the herd.
func (s *supervisor) tell(o order) {
	if !s.shepherded {
		s.herd.obey(o)
		return
	}
	s.herd.Cancelled, s.herd.Lost = s.herd.Cancelled || o.Cancel, s.herd.Lost || o.Lose
	if o.Lose {
		_ = syscall.Kill(s.pid, syscall.SIGCONT) // a stopped shepherd would not end the job
	}
	s.link.send(request{Order: &o}, nil)
}

// begin enters phaseRunning.
func (s *supervisor) begin(w *witness) {
	s.phase, s.witness = phaseRunning, w
	if s.shepherded {
		s.herd.Command, s.reports = s.command, messages[report](s.link)
	} else {
		s.herd.start(s.command)
	}
	s.signals, s.halts = s.opts.Signals, notifyStops()
	for _, pid := range s.reapedEarly {
		s.dropWitness(pid)
	}
}

// finish closes the channels Ended and Done.
func (s *supervisor) finish() {
	if s.phase != phaseReaped {
		close(s.ended)
	}
	signal.Stop(s.halts)
	s.endWitness()
	if s.herd.pauser != nil && s.herd.over() {
		s.herd.pauser.resume()
	}
	s.exit = s.result()
	close(s.done)
}

func (s *supervisor) result() Exit {
	h := &s.herd
	status := h.Status
	if !h.Ended { // the command has survived SIGKILL, and we no longer wait for it
		status = syscall.WaitStatus(syscall.SIGKILL)
	}
	e := Exit{Code: exitCode(status), Signaled: status.Signaled(), Lost: h.Lost, Expired: h.Expired, Unpausable: h.Refuses}
	e.Interrupted = (s.tty || !s.groupSignals[syscall.SIGINT].IsZero()) && e.Signaled && status.Signal() == syscall.SIGINT
	switch {
	case h.Stuck:
		e.Left = len(s.Running())
	case e.Signaled && h.Rest == LeaveRest && !h.Lost && !h.WaitAll:
		e.Remains, _ = Remaining(nil)
	}
	return e
}

// childChanged handles one result of wait4(2).
func (s *supervisor) childChanged(c change) {
	switch {
	case s.phase == phaseAtGate:
		if c.pid == s.pid && c.ended() {
			s.herd.Ended, s.herd.Empty = true, true
			if s.shepherded {
				s.forgetShepherd()
			}
		}
	case s.shepherded && c.pid == s.pid:
		s.shepherdChanged(c.status)
	case c.status.Continued():
	case c.status.Stopped():
		s.childStopped(c)
	case s.phase == phaseStarting && c.pid != s.pid:
		s.reapedEarly = append(s.reapedEarly, c.pid)
	case s.shepherded:
		s.dropWitness(c.pid)
	default:
		if s.phase == phaseStarting { // the witness must be ended too, so wait for it
			s.begin(<-s.running)
		}
		s.dropWitness(c.pid)
		if s.herd.isCommand(c.pid) {
			s.commandEnded()
		}
		s.herd.reaped(c)
	}
}

// childStopped stops this process too, if the terminal has stopped the job. That includes the
// processes that the command has left in our group. For these, SIGSTOP does not count: it may be
// meant for just one of them.
func (s *supervisor) childStopped(c change) {
	if sig := c.status.StopSignal(); (sig == syscall.SIGTTIN || sig == syscall.SIGTTOU) && inOurGroup(c.pid) {
		return // the terminal stops us by the same signal, and a second stop could come after fg
	}
	leftBehind := s.phase == phaseReaped && c.status.StopSignal() != syscall.SIGSTOP && inOurGroup(c.pid)
	if (s.herd.isCommand(c.pid) || leftBehind) && !s.herd.Lost {
		s.stopWith(c.pid)
	}
}

// commandEnded enters phaseReaped. A signal to the group may have made the command exit before we
// have read our own copy. The witness has that signal.
func (s *supervisor) commandEnded() {
	unread := s.witness.unreported()
	s.endWitness()
	for _, sig := range cancelling {
		if inMask(unread, sig) && !signal.Ignored(sig) {
			s.groupSignals[sig] = time.Now()
			s.tell(order{Cancel: true})
		}
	}
	s.phase = phaseReaped
	close(s.ended)
}

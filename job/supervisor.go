package job

import (
	"os"
	"os/signal"
	"syscall"
	"time"
)

// groupSignalTime bounds how long a sender needs to signal all processes of our group, even if it
// signals them one by one.
const groupSignalTime = 100 * time.Millisecond

// A signal to our process group may reach the [witness], an idle process in that group, before it
// reaches us. noticeTime bounds that delay.
const noticeTime = 20 * time.Millisecond

// phase says how far the command has got. It only moves forward.
type phase int

const (
	phaseAtGate   phase = iota // the process waits for Open or Abandon
	phaseStarting              // Open is under way, and has not handed over the witness yet
	phaseRunning               // signals are passed on to the command
	phaseReaped                // the command has ended; its descendants may still run
)

// supervisor is the state of the goroutine that follows a job from start to end. That goroutine
// passes signals on, ends the job after [Job.Lost], and fills in Job.exit.
type supervisor struct {
	*Job
	phase       phase
	reapedEarly []int // other children that were reaped in phaseStarting; one may be the witness

	// These three are nil before phaseRunning.
	witness *witness
	signals <-chan os.Signal // signals to pass on
	halts   chan os.Signal   // SIGTSTP, SIGCONT and SIGWINCH (see stops)

	late             chan lateSignal // signals that we passed on, and that the witness may receive late
	groupInterrupted bool            // a SIGINT was sent to the whole group
	stoppedToo       bool            // the command was stopped, and we have stopped ourselves
	resumed          time.Time       // when we were last continued

	nextKill <-chan time.Time // when to send SIGKILL next; nil before Lost
	giveUp   time.Time        // when to stop sending SIGKILL; zero before the first one
}

// supervise handles the job's events until the job is done.
func (j *Job) supervise() {
	s := &supervisor{Job: j, late: make(chan lateSignal, lastSignal)}
	defer s.finish()
	for lost := j.lost; ; {
		select {
		case <-j.opened:
			s.phase = max(s.phase, phaseStarting)
		case w := <-j.running:
			s.begin(w)
		case c := <-j.changes:
			if c.err != nil { // no child is left
				return
			}
			done := s.childChanged(c)
			j.resume <- !done
			if done {
				return
			}
		case sig := <-s.signals:
			s.passOn(sig.(syscall.Signal))
		case sig := <-s.halts:
			if s.phase == phaseRunning {
				s.forward(sig.(syscall.Signal))
			}
		case l := <-s.late:
			s.checkWitness(l)
		case <-lost:
			lost, j.exit.Lost = nil, true
			s.endWitness()
			s.nextKill = time.After(j.opts.Grace)
			j.askToEnd()
		case <-s.nextKill:
			if gaveUp := s.kill(); gaveUp {
				return
			}
		}
	}
}

// begin enters phaseRunning.
func (s *supervisor) begin(w *witness) {
	s.phase, s.witness = phaseRunning, w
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
	close(s.done)
}

// childChanged handles a child that has stopped or ended, and reports whether the job is done.
func (s *supervisor) childChanged(c change) (done bool) {
	isCommand := c.pid == s.pid && s.phase != phaseReaped // later, a descendant may reuse the pid
	switch {
	case s.phase == phaseAtGate:
		return isCommand && !c.status.Stopped()
	case c.status.Stopped():
		// With WaitAll, the terminal may stop the processes that the command has left in our
		// group. SIGSTOP does not count: it may be meant for just one of them.
		leftBehind := s.phase == phaseReaped && c.status.StopSignal() != syscall.SIGSTOP && inOurGroup(c.pid)
		if (isCommand || leftBehind) && !s.exit.Lost {
			s.stopWith(c.pid)
		}
	case isCommand:
		return s.commandEnded(c.status)
	case s.phase == phaseStarting:
		s.reapedEarly = append(s.reapedEarly, c.pid)
	default:
		s.dropWitness(c.pid)
	}
	return false
}

// commandEnded records the command's exit status, and reports whether the job is done.
func (s *supervisor) commandEnded(status syscall.WaitStatus) (done bool) {
	if s.phase == phaseStarting { // the witness must be ended too, so wait for it
		s.begin(<-s.running)
	}
	s.exit.Code, s.exit.Signaled = exitCode(status), status.Signaled()
	s.exit.Interrupted = (s.tty || s.groupInterrupted) && status.Signaled() && status.Signal() == syscall.SIGINT
	s.endWitness()
	done = !s.exit.Lost && !s.opts.WaitAll
	if done && status.Signaled() {
		s.exit.Remains, _ = Remaining(nil)
	}
	s.phase = phaseReaped
	close(s.ended)
	return done
}

// kill sends one round of SIGKILL. After killPatience, it gives up on the surviving processes instead.
func (s *supervisor) kill() (gaveUp bool) {
	now := time.Now() // the time from nextKill is stale if this process was stopped
	if s.giveUp.IsZero() {
		s.giveUp = now.Add(killPatience)
	}
	if now.Before(s.giveUp) {
		s.nextKill = time.After(killInterval)
		signalDescendants(syscall.SIGKILL)
		return false
	}
	s.exit.Left = len(descendants())
	if s.phase != phaseReaped { // the command survived SIGKILL, and we no longer wait for it
		s.exit.Code, s.exit.Signaled = 128+int(syscall.SIGKILL), true
	}
	// Job.wait goes on calling wait4 until the remaining processes have ended. Start a goroutine
	// that receives its results. Only these two goroutines outlive Done.
	go func() {
		for c := range s.changes {
			if c.err != nil {
				return
			}
			s.resume <- true
		}
	}()
	return true
}

// passOn passes a signal on to the command, or, after its end, to the processes that it has left behind.
func (s *supervisor) passOn(sig syscall.Signal) {
	// hasEnded covers the moment when the command has exited, but s.changes has not reported it yet.
	if s.phase == phaseReaped || s.opts.WaitAll && hasEnded(s.pid) {
		signalDescendants(sig)
	} else {
		s.forward(sig)
	}
}

// forward passes a signal on to the command if the signal was sent to us alone.
func (s *supervisor) forward(sig syscall.Signal) {
	switch {
	case sig == syscall.SIGCONT && s.stoppedToo:
		s.stoppedToo, s.resumed = false, time.Now()
	case sig == syscall.SIGTSTP && (s.stoppedToo || time.Since(s.resumed) < groupSignalTime):
		// Do not pass this SIGTSTP on. There are two ways to get here:
		//   - Usually, Ctrl-Z stopped the command, and we stopped ourselves before we had read our
		//     copy of the signal. Then fg continued both, and now we read that old copy. The
		//     command is running, so stopWith does nothing.
		//   - The user pressed Ctrl-Z again right after fg, which makes the kernel discard our
		//     pending SIGCONT (signal(7)). The command is stopped again, so stopWith stops us too.
		s.stopWith(s.pid)
		return
	}
	if s.witness.saw(sig) {
		s.groupInterrupted = s.groupInterrupted || sig == syscall.SIGINT
		return
	}
	_ = syscall.Kill(s.pid, sig)
	s.checkWitnessLater(groupSignalTime, lateSignal{signal: sig})
}

// lateSignal is a signal that we passed on to the command, and that the witness may have
// received afterwards.
type lateSignal struct {
	signal syscall.Signal
	seen   bool // the witness already had the signal at the last check
}

// checkWitnessLater sends l to s.late after the time d. The supervisor then calls checkWitness.
func (s *supervisor) checkWitnessLater(d time.Duration, l lateSignal) {
	time.AfterFunc(d, func() {
		select {
		case s.late <- l:
		default: // the channel has room for one signal of each kind; more are not expected
		}
	})
}

// checkWitness runs a moment after forward has passed on a signal that the witness had not received.
// If the witness has received the signal since, there are two possible causes:
//   - The same signal reached the witness late. The witness must forget it, or the next such signal
//     would count as sent to the group.
//   - A new signal was sent to the group, and we have not read our copy yet. The witness must keep
//     it, or forward would send the command a duplicate.
//
// In the second case our copy arrives within noticeTime. So checkWitness runs again after that time,
// and makes the witness forget the signal only if we have no unread signals then.
func (s *supervisor) checkWitness(l lateSignal) {
	switch {
	case !s.witness.has(l.signal):
	case l.seen && len(s.signals)+len(s.halts) == 0:
		s.witness.forget(l.signal)
	default:
		s.checkWitnessLater(noticeTime, lateSignal{l.signal, true})
	}
}

// stopWith calls stopToo, and remembers a stop for forward.
func (s *supervisor) stopWith(pid int) {
	if s.stopToo(pid) {
		s.stoppedToo = true
	}
}

func (s *supervisor) endWitness() {
	s.witness.end()
	s.witness = nil
}

// dropWitness forgets the witness if it is the child that has been reaped. Another process may get
// that pid, and must not be killed in place of the witness.
func (s *supervisor) dropWitness(reaped int) {
	if s.witness != nil && s.witness.pid == reaped {
		s.witness.close()
		s.witness = nil
	}
}

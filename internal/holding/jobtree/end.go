package jobtree

import (
	"slices"
	"syscall"
	"time"
)

const (
	// KillPatience is how long killed processes may take to end.
	KillPatience = 5 * time.Second
	// KillInterval is the time between two rounds of SIGKILL. One round is not enough, because a
	// process can fork after it was listed, and before it gets the signal.
	KillInterval = 20 * time.Millisecond
	// stuckInterval replaces KillInterval after KillPatience.
	stuckInterval = time.Second
	// cleanupTime is how long the conmon of a killed container may take to remove it. It is less
	// than KillPatience.
	cleanupTime = 4 * time.Second
)

// ending is the state of a job whose processes were told to end.
type ending struct {
	signal   syscall.Signal // the first signal; 0 before it
	told     map[int]bool   // the processes that have got it, if one of them was hidden
	killAt   time.Duration  // the next round of SIGKILL
	stuckAt  time.Duration  // when the survivors count as stuck; 0 before the first round
	conmons  []int          // the sessions that SIGKILL spares for cleanupTime
	cleaning bool           // in a paused job: only conmons were left, and they run again
}

func (e Reaped) apply(s *step) {
	isCommand := s.IsCommand(e.PID)
	if isCommand {
		s.Ended, s.Status, s.BySignal = true, e.Status, e.BySignal
	}
	if isCommand && s.relays.command { // the work may exit with 0 at SIGTERM, although it is not done
		s.Status, s.BySignal = syscall.WaitStatus(syscall.SIGKILL), true
	}
	if isCommand {
		s.Forced = s.BySignal || s.Cancelled
	}
	s.stops.forget(e.PID)
	s.pause.passAt = s.now // a hidden process may have left us its children
	s.tellRevealed()
	s.countRest()
	killedDuringPause := isCommand && !s.alone // if alone, the kill came before the pause
	nothingToResume := killedDuringPause || !s.Working
	if s.Held && s.CutShort() && nothingToResume {
		s.abort()
	}
}

// countRest looks at the processes that the command has left.
func (s *step) countRest() {
	if !s.Ended {
		return
	}
	s.freeDaemons()
	children := s.withFreed.Children()
	s.Freed, s.Helpers = s.Freed.inUse(children), nil
	var left []Child
	for _, c := range children {
		switch {
		case s.Freed.hasChild(c):
		case c.Idle:
			s.Helpers = append(s.Helpers, c.PID)
		default:
			left = append(left, c)
		}
	}
	s.awaitWork(len(left) > 0)
	left = slices.DeleteFunc(left, s.Freed.hasChild)
	s.Empty = len(left) == 0 && !s.Awaited
	s.Working = s.Awaited || slices.ContainsFunc(left, func(c Child) bool { return !s.isDaemon(c.Session) })
	s.hasContainer = slices.ContainsFunc(left, func(c Child) bool { return c.Conmon && !s.isDaemon(c.Session) })
	s.excuseDaemons()
}

func (o Order) apply(s *step) {
	if o.Cancel != 0 {
		s.Cancelled = true
		s.claimWorkers()
	}
	// A paused job cannot act on a signal. Services take SIGHUP and SIGQUIT for other requests, so
	// these two wait for the end of the pause. Outside a pause, keepDeadline drops the time.
	if (o.Cancel == syscall.SIGTERM || o.Cancel == syscall.SIGINT) && s.pause.abortAt == 0 {
		s.pause.abortAt = s.now + s.Grace
	}
	if o.Lose {
		s.lose()
	}
	if o.Cancel == syscall.SIGTERM {
		s.stopAttached()
	}
	command := Process{PID: s.Command}
	switch {
	case o.Signal == 0:
	case s.Ended || s.WaitAll && s.view.State(command) == Gone: // it may not have been reaped yet
		s.passOn(o.Signal, s.workers()...)
	default:
		s.signalCommand(o.Signal)
	}
}

// The kill was meant for the command, so the command dies too.
func (Survived) apply(s *step) {
	s.alone, s.Cancelled = true, true
	s.countRest()
	switch {
	case s.Held || s.late && s.Pause: // a killed shepherd may not have reported its pause
		s.abort()
		return
	case s.Lost && s.ending.signal == 0:
		s.claimDaemons()
		s.kill()
		return
	}
	if !s.Ended {
		s.signalCommand(syscall.SIGKILL)
	}
}

// lose ends the job and its daemons.
func (s *step) lose() {
	s.Lost = true
	s.claimDaemons()
	s.end(s.LostSignal, s.Grace)
}

// abort kills a paused job. Its daemons die too, because another job may already have the lock.
func (s *step) abort() {
	s.Aborted = true
	s.relays.command = s.relays.command || !s.Ended && s.view.Relays(s.Command)
	s.claimDaemons()
	s.kill()
}

// endRest ends the processes that a command has left running, if Terms.Rest asks for that. A
// container is ended too: if its client was killed during its start, it would wait for ever.
func (s *step) endRest() {
	switch {
	case !s.CutShort() || !s.Working || s.ending.signal != 0:
	case s.Rest == EndRest, s.Rest == AwaitRest && s.hasContainer && !s.WaitAll:
		s.end(syscall.SIGTERM, s.Grace)
	case s.Rest == KillRest && (!s.WaitAll || s.alone):
		s.claimDaemons()
		s.kill()
	}
}

// end sends a signal to the workers, and SIGKILL when grace has passed. A second call never prolongs
// the grace. A job that must not run gets no grace, apart from its relays.
func (s *step) end(sig syscall.Signal, grace time.Duration) {
	s.beginGrace(grace)
	switch {
	case grace <= 0 || s.Held || s.late:
		s.kill()
	case s.ending.signal == 0:
		s.ending.signal, s.ending.killAt = sig, s.now+grace
		workers := s.workers()
		if slices.ContainsFunc(workers, func(p Process) bool { return p.Hidden }) {
			s.ending.told = make(map[int]bool)
		}
		s.tell(workers)
	}
}

func (s *step) tell(workers []Process) {
	direct := s.withoutSparedRelays(workers)
	s.send(s.ending.signal, s.stopContainers(direct, s.ending.signal)...)
	s.send(syscall.SIGCONT, direct...) // a stopped process acts on a signal only when it is continued
	s.askRelays(workers)
	if s.ending.told != nil {
		for _, p := range workers {
			s.ending.told[p.PID] = true
		}
	}
}

// tellRevealed gives the first signal to the children of hidden processes, when they become ours. It
// spares the helpers that a living process starts to clean up.
func (s *step) tellRevealed() {
	if s.ending.told == nil || s.Held || s.late {
		return
	}
	children := s.view.Children()
	s.tell(slices.DeleteFunc(s.workers(), func(p Process) bool {
		return s.ending.told[p.PID] || !slices.ContainsFunc(children, func(c Child) bool { return c.PID == p.PID })
	}))
}

// kill begins the rounds of SIGKILL in this step, unless they have begun.
func (s *step) kill() {
	s.beginGrace(s.Grace)
	if s.ending.stuckAt == 0 {
		s.ending = ending{signal: syscall.SIGKILL, killAt: s.now}
	}
}

func (s *step) killWhenDue() {
	e := &s.ending
	if !s.due(e.killAt) {
		return
	}
	if e.stuckAt == 0 { // counted from now, because this process may have been stopped
		e.stuckAt = s.now + KillPatience
		for _, c := range s.view.Children() {
			if c.Stoppable && !c.Removes && !s.isDaemon(c.Session) {
				s.do(Retire, Process{PID: c.PID})
			}
			cleans := c.Conmon || c.Stopper
			safeToRun := !s.Held || c.Removes && s.pause.outer == 0 // others may restart their container
			if cleans && c.PID == c.Session && safeToRun {
				e.conmons = append(e.conmons, c.Session)
			}
		}
	}
	e.killAt, s.Stuck = s.now+KillInterval, s.due(e.stuckAt) && !s.relaysHaveGrace()
	if s.due(e.stuckAt) {
		e.killAt = s.now + stuckInterval
	}
	// A running parent must not see its child die, and go on to its next step. But the end of a
	// stopped parent can orphan a process group, which the kernel then continues (_exit(2)).
	all := s.workers()
	s.alarmRelays(all)
	workers := s.withoutSparedRelays(all)
	if s.Held {
		slices.Reverse(workers)
	}
	if !s.due(e.stuckAt - KillPatience + cleanupTime) {
		workers = s.spareConmons(workers)
	}
	s.send(syscall.SIGKILL, workers...)
	s.askRelays(all)
	s.excuseDaemons()
}

// spareConmons returns the workers that get SIGKILL while conmons may clean up. The conmons of a paused
// job stay stopped until all other processes have ended.
func (s *step) spareConmons(workers []Process) (others []Process) {
	e := &s.ending
	waiting := s.Held && !e.cleaning
	var spared []Process
	for _, p := range workers {
		if slices.Contains(e.conmons, p.Session) && (!waiting || p.PID == p.Session) {
			spared = append(spared, p)
		} else {
			others = append(others, p)
		}
	}
	if waiting && len(spared) > 0 && len(others) == 0 {
		e.cleaning = true
		s.do(Release, Process{})
		s.send(syscall.SIGCONT, spared...)
	}
	return others
}

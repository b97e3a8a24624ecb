package jobtree

import (
	"cmp"
	"slices"
	"syscall"
	"time"
)

// This file has the rule for work below sudo. No pause stops that work, and no signal reaches it once sudo
// is killed. So a relay ([Process.Relays]) gets SIGKILL only after a signal that it passes on, and its grace.
// In between it gets SIGALRM, at which sudo kills its command (terminate_command in sudo's src/exec.c).
//
// An older sudo, such as 1.8, makes root its real user, so an ordinary user cannot signal it at all.
//
// A daemon that no signal reaches would keep a lost lock for ever, so it keeps none.

// RelayTime is the least time that a relay gets to pass its signal on.
const RelayTime = time.Second

// AlarmTime is how long a relay may take to kill its command. sudo takes 2 s.
const AlarmTime = 3 * time.Second

// relays is the state of that rule.
type relays struct {
	killAt  map[int]time.Duration // by the pid of each relay that was asked to stop
	alarmed map[int]bool          // the relays that have got SIGALRM
	command bool                  // the command was asked to stop in place of a kill
}

// RelayedSignal returns sig if sudo passes it on, and otherwise SIGTERM (sudo(8), Signal handling).
func RelayedSignal(sig syscall.Signal) syscall.Signal {
	switch sig {
	case syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGWINCH:
		return sig
	}
	return syscall.SIGTERM
}

// beginGrace never prolongs the grace.
func (s *step) beginGrace(grace time.Duration) {
	s.GraceEnd = cmp.Or(s.GraceEnd, s.now+grace)
}

// askRelays asks each new relay among the workers to stop.
func (s *step) askRelays(workers []Process) {
	r, sig := &s.relays, syscall.SIGTERM
	if s.Lost {
		sig = RelayedSignal(s.LostSignal)
	}
	for _, p := range workers {
		if !p.Relays || r.killAt[p.PID] != 0 {
			continue
		}
		if r.killAt == nil {
			r.killAt, r.alarmed = make(map[int]time.Duration), make(map[int]bool)
		}
		r.killAt[p.PID] = max(s.GraceEnd, s.now+RelayTime)
		s.send(sig, p)
		s.send(syscall.SIGCONT, p)
	}
}

// alarmRelays puts off the SIGKILL of each relay once, and lets it kill its command meanwhile. A repeated signal
// could make sudo sleep again.
func (s *step) alarmRelays(workers []Process) {
	r := &s.relays
	for _, p := range workers {
		if !p.Relays || r.alarmed[p.PID] || !s.due(r.killAt[p.PID]) {
			continue
		}
		r.alarmed[p.PID], r.killAt[p.PID] = true, s.now+AlarmTime
		r.command = r.command || s.IsCommand(p.PID)
		s.send(syscall.SIGALRM, p)
		s.send(syscall.SIGCONT, p)
	}
}

// withoutSparedRelays returns the workers that may get SIGKILL, or a first signal that could be deadly.
func (s *step) withoutSparedRelays(workers []Process) []Process {
	return slices.DeleteFunc(slices.Clone(workers), func(p Process) bool { return p.Relays && !s.due(s.relays.killAt[p.PID]) })
}

// relaysHaveGrace reports whether work below sudo may still take its time to end. SIGALRM can be one round late.
func (s *step) relaysHaveGrace() bool {
	return len(s.relays.killAt) > 0 && !s.due(s.GraceEnd+stuckInterval+AlarmTime)
}

// passOn sends a user's signal to processes. In place of SIGKILL, it asks a relay to stop. That relay then lasts
// as long as its work, so a later loss reaches the work too.
func (s *step) passOn(sig syscall.Signal, to ...Process) {
	for _, p := range to {
		if sig != syscall.SIGKILL || !p.Relays {
			s.send(sig, p)
			continue
		}
		s.relays.command = s.relays.command || s.IsCommand(p.PID)
		if s.relays.killAt[p.PID] == 0 {
			s.send(syscall.SIGTERM, p)
			s.send(syscall.SIGCONT, p)
		}
	}
}

// signalCommand is passOn for the command.
func (s *step) signalCommand(sig syscall.Signal) {
	s.passOn(sig, Process{PID: s.Command, Relays: sig == syscall.SIGKILL && s.view.Relays(s.Command)})
}

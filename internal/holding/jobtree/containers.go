package jobtree

import (
	"slices"
	"syscall"
	"time"
)

// stops is the state of Podman's containers that were told to end.
type stops struct {
	conmons []int
	killAt  time.Duration // for their containers, even if the command goes on
}

func (s *stops) forget(pid int) {
	s.conmons = slices.DeleteFunc(s.conmons, func(conmon int) bool { return conmon == pid })
}

func (s *step) stop(conmon int, sig syscall.Signal) {
	if !slices.Contains(s.stops.conmons, conmon) {
		s.stops.conmons = append(s.stops.conmons, conmon)
		s.actions = append(s.actions, Action{Stop, Process{PID: conmon}, sig})
	}
}

// stopAttached ends the containers of a cancelled job. Their clients would only pass SIGTERM on, and wait. The
// first process of a container ignores that signal, unless it has a handler (pid_namespaces(7)).
func (s *step) stopAttached() {
	if s.Rest == LeaveRest || s.WaitAll || s.Held || s.late || s.stops.killAt != 0 {
		return
	}
	for _, c := range s.view.Adopted() {
		if c.Stoppable && c.Attached {
			s.stop(c.PID, syscall.SIGTERM)
			s.stops.killAt = s.now + s.Grace
		}
	}
}

// stopContainers stops the containers among the workers, and returns the workers that still need the signal.
func (s *step) stopContainers(workers []Process, sig syscall.Signal) (others []Process) {
	children, covered := make(map[int]Child), make(map[int]bool)
	for _, c := range s.view.Children() {
		children[c.PID] = c
	}
	for _, p := range workers {
		c := children[p.PID]
		if c.Stoppable {
			s.stop(p.PID, sig)
		}
		covered[p.PID] = c.Stoppable || c.Stopper || covered[p.Parent]
		if !covered[p.PID] {
			others = append(others, p)
		}
	}
	return others
}

// killStopped ends the grace of stopAttached. It spares the sessions of the conmons, which clean up.
func (s *step) killStopped() {
	if !s.due(s.stops.killAt) {
		return
	}
	s.stops.killAt = 0
	below := make(map[int]bool)
	for _, p := range s.view.Tree() {
		below[p.PID] = below[p.Parent] || slices.Contains(s.stops.conmons, p.Parent)
		if below[p.PID] && !slices.Contains(s.stops.conmons, p.Session) {
			s.send(syscall.SIGKILL, p)
		}
	}
}

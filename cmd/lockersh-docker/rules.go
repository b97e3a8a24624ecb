package main

import (
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// This file has the relay's decisions. They read no clock, and make no request.
//
// With docker run --rm, the lock lasts until the engine has removed the container. A job that is being ended may start
// a container to clean up. That container may run for --grace too.
//
// lockersh says that the job is paused only after the engine or the kernel has confirmed it. A container that waits for
// its restart is stopped instead. It is started again if the job keeps its lock.

const (
	// docker run passes its own signals on, and many programs give up their clean shutdown at a second
	// one. So the relay waits for clientTime, and does not repeat a signal that the job has sent.
	clientTime = 250 * time.Millisecond
	// orderLag is how long lockersh may take to say that the job was cut short.
	orderLag = 500 * time.Millisecond
	// partingTime is how long the engine may show a container as running after its client has seen the end.
	partingTime = 100 * time.Millisecond
	// settleTime is how long a container with a restart policy must stay down. Podman shows it as
	// exited between two runs.
	settleTime = 2 * time.Second
	// removalTime limits the wait for the engine to remove an ended container.
	removalTime = time.Minute
	// pauseLag is how long after the deadline the engine may take to confirm a pause. The lock can fail over
	// half a second after the deadline.
	pauseLag = 150 * time.Millisecond
)

// An interest is what a request of the job says about a container.
type interest int

const (
	noInterest interest = iota
	starting
	attaching
	waiting    // for the end of the container
	bringingUp // a start by an attached compose up
)

// follows reports whether the request lasts as long as the container runs.
func (i interest) follows() bool { return i == attaching || i == waiting }

// interestOf interprets a request. condition is its parameter of that name, and agent its User-Agent.
func interestOf(verb, condition, agent string, running bool) interest {
	switch {
	case verb == "start" || verb == "restart":
		return starting
	case verb == "attach":
		return attaching
	case verb == "wait" && running:
		return waiting
	case verb != "wait", condition != "next-exit" && condition != "removed": // any other wait returns at once
		return noInterest
	case strings.HasPrefix(agent, "Docker-Client/"): // docker run sends this wait even with -d
		return noInterest
	}
	return waiting
}

// An upMode says how a client runs compose up. Its requests do not tell: an attached up starts some services without
// attaching to them, and up --wait attaches from Compose 5.7.2 on. It is "" for any other client.
type upMode string

const (
	attachedUp upMode = "attached"
	detachedUp upMode = "detached"
)

// amend returns what a request of such a client says about a service.
func (m upMode) amend(i interest) interest {
	switch {
	case m == attachedUp && i == starting:
		return bringingUp
	case m == detachedUp && i.follows():
		return noInterest
	}
	return i
}

// A role is what a container is to the job.
type role int

const (
	stranger   role = iota // the job has not started its present run
	expected               // it does not run, and the job has attached to it
	detached               // the job has started it, and does not follow it
	attached               // the job has started it in the foreground, so it belongs to the job until its end
	awaited                // the job has started it detached, and follows it for now: see lapses
	dependency             // an attached compose up has started it, and has not attached to it: see runsOn
)

// after returns the role after a request. running is also set while a start is under way. followed says
// that an earlier request of the job still follows the container.
func (r role) after(i interest, running, followed bool) role {
	switch {
	case running && i.follows() && r == detached:
		return awaited
	case running, i == noInterest, i == waiting:
		return r
	case i == attaching:
		return expected
	case r == expected:
		return attached
	case i == bringingUp:
		return dependency
	case followed:
		return awaited
	}
	return detached
}

// belongs reports whether a container is part of the job. all stands for --docker=all.
func (r role) belongs(all bool) bool {
	jobWaitsForIt := r == attached || r == awaited
	endsWithCancelledJob := r == dependency || r == detached && all
	return jobWaitsForIt || endsWithCancelledJob
}

// runsOn reports whether a container of the job is left alone if the job ends by itself. Compose leaves the database of
// "up migrate" running when it exits, and that must not keep the lock for ever.
func (r role) runsOn() bool { return r == detached || r == dependency }

// A lull is the time after the job has ceased to follow an awaited container.
type lull struct {
	length time.Duration
	heard  bool // lockersh is neither dead nor stopped, so it would have said if the job was cut short
	late   bool // see moment
}

// lapses reports whether an awaited container is detached again. The signal that cuts a job short also
// ends the job's wait, and the order of lockersh may come a little later.
//
// So a detached container stays part of the job for half a second after the wait, and for as long as lockersh is
// stopped or dead.
func (c course) lapses(l lull) bool {
	orderIsOverdue := l.length >= orderLag && l.heard
	return orderIsOverdue && !l.late && c == course{}
}

// A fate is an observer's answer.
type fate int

const (
	unknown fate = iota
	alive
	ended
)

// An observation is the result of one look at a container or an exec.
type observation struct {
	exec    bool
	silent  bool // the engine has given no usable answer
	missing bool // the engine does not know it

	running, paused bool
	restarting      bool // the engine waits to start it again; running is set too
	policy          bool // it has a restart policy
	stopped         bool // the job has asked Docker to stop it, which suspends that policy
	removing        bool // it has run with --rm, and the engine has not given up its removal

	mayStart bool          // a start is under way
	downFor  time.Duration // since the first of an unbroken series of looks at which it did not run
	process  fate          // the kernel's word on its first process
	outlived bool          // for a missing exec: the run of its container has ended
}

// fate says whether the work may still run, or keeps its name.
func (s observation) fate() fate {
	switch {
	case s.silent:
		return unknown
	case s.running, s.mayStart:
		return alive
	case s.missing && s.process == alive: // an engine forgets its execs when it restarts
		return alive
	case s.missing && s.exec && s.process != ended && !s.outlived:
		return unknown
	case s.missing:
		return ended
	case s.process == alive, s.policy && !s.stopped && s.downFor < settleTime, s.removing && s.downFor < removalTime:
		return alive
	}
	return ended
}

// A course is what the job's orders mean for one container, and what the relay has done about them.
type course struct {
	KillAt   time.Duration  // the end of its grace, or 0 if it need not end
	Signal   syscall.Signal // the first signal, until it is sent
	Paused   bool           // the relay has paused it
	Halted   bool           // the relay has sent its processes SIGSTOP or SIGKILL, and no SIGCONT since
	HeldBack bool           // the relay has stopped it between two runs, and owes it a start
	Disarmed bool           // the relay has tried to remove its restart policy
}

// A moment has the job's terms at the time of a look.
type moment struct {
	now, grace time.Duration
	late       bool // the deadline has passed
	overdue    bool // pauseLag has passed too
	pause      bool // see docker.Setup.Pause
}

// doomed reports whether the container must end.
func (c course) doomed(m moment) bool { return c.KillAt != 0 || m.late && !m.pause }

// A step is a request of the relay to the engine.
type step int

const (
	rest step = iota
	disarm
	kill
	stop
	send
	pause
	unpause
	holdBack
	resume
)

// next returns the step that is due for a container.
func (c course) next(s observation, m moment) step {
	doomed := c.doomed(m)
	graceIsOver := m.late || c.Paused || c.Halted || m.now >= c.KillAt
	switch {
	case s.silent, s.missing, s.exec: // the engine can neither pause nor stop an exec
		return rest
	case doomed && s.running && !s.restarting && graceIsOver: // any other signal would unpause it
		return kill
	case doomed && s.policy && !c.Disarmed: // a stop alone lasts only until the engine's next start
		return disarm
	case doomed && s.restarting:
		return stop
	case doomed && s.running && c.Signal != 0 && m.now >= c.KillAt-m.grace+clientTime:
		return send
	case doomed:
		return rest
	case m.late && s.restarting: // the engine refuses to pause it now
		return holdBack
	case m.late && s.running && !s.paused:
		return pause
	case !m.late && c.HeldBack:
		return resume
	case !m.late && c.Paused:
		return unpause
	}
	return rest
}

// A standing is what the relay knows of a piece of work without a new answer of the engine.
type standing struct {
	exec   bool
	policy bool // it has a restart policy
	still  bool // the engine has confirmed since the deadline that it takes no step
}

// bypass returns the signal that the relay itself sends to all processes of a container, or 0.
func (c course) bypass(s standing, m moment) syscall.Signal {
	mustEndNow := c.doomed(m) && (m.late || c.Halted)
	switch {
	case s.exec: // its container need not be the job's
		return 0
	case mustEndNow && s.policy: // the engine would restart it after any kill but its own
		return syscall.SIGSTOP
	case mustEndNow:
		return syscall.SIGKILL
	case m.late && c.Halted, m.overdue && !s.still:
		return syscall.SIGSTOP
	case c.Halted:
		return syscall.SIGCONT
	}
	return 0
}

// A catch is the result of one sweep for one container.
type catch struct {
	pids   []int // the processes that have got the signal
	halted bool  // the sweep has found no others, and these have all stopped
}

// confirms reports whether the container takes no step. One sweep cannot tell, because a process may fork
// between the listing and its signal.
func (c catch) confirms(previous catch) bool {
	return c.halted && previous.halted && len(c.pids) > 0 && slices.Equal(c.pids, previous.pids)
}

// containersIn returns the ids of the containers whose cgroups a text of /proc/PID/cgroup names. The id alone is
// no proof: Podman's monitor is in libpod-conmon-ID.scope, and its health checks are in ID.service.
func containersIn(cgroups string) (ids []string) {
	const idLength = 64
	for name := range strings.FieldsFuncSeq(cgroups, func(r rune) bool { return r == '/' || r == '\n' }) {
		name = strings.TrimSuffix(name, ".scope")
		if len(name) < idLength {
			continue
		}
		prefix, id := name[:len(name)-idLength], name[len(name)-idLength:]
		isContainer := slices.Contains([]string{"", "docker-", "libpod-", "libpod-payload-"}, prefix)
		if isContainer && !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	return ids
}

// firstSignal returns the signal that a container gets if its job gets sig, or "" if the job has
// already sent that. sent is the job's recent signal, or "".
func firstSignal(sig syscall.Signal, stopSignal, sent string) string {
	due := signalName(strconv.Itoa(int(sig)))
	if sig == syscall.SIGTERM && stopSignal != "" { // as docker stop does
		due = signalName(stopSignal)
	}
	if sent = signalName(sent); sent == due || sent == "SIGINT" && due == "SIGTERM" { // Ctrl-C
		return ""
	}
	return due
}

// signalName gives a signal one spelling. The engines accept 15, term and SIGTERM.
func signalName(text string) string {
	n, err := strconv.ParseUint(text, 10, 8)
	if err != nil {
		return "SIG" + strings.TrimPrefix(strings.ToUpper(text), "SIG")
	}
	if name := unix.SignalName(syscall.Signal(n)); name != "" {
		return name
	}
	return text
}

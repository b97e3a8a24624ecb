package herd

import (
	"fmt"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	reaper  = 1 // the pid of the herd's process, and the wrapper's session
	command = 2
)

// simProcess is a process of a simulated host.
type simProcess struct {
	Process
	untraceable                 bool
	watched                     bool // its parent would see a SIGSTOP
	stubborn                    bool // it ignores all signals that it can
	shepherd, monitor, attached bool
	removes, idle, stoppable    bool // see Child
	busy                        bool // it is in a system call, so it neither stops nor can be released
	forksOnStop                 bool // it forks just before it is seized

	seized, stopped bool
	stopping        bool // it is on its way to a stop, and can still see a child stop
	pending         syscall.Signal
}

func (p *simProcess) runs() bool { return !p.seized && !p.stopped }

// host is a model of the kernel, with a herd on it.
type host struct {
	herd      Herd
	now       time.Duration
	late      bool
	confirmed bool          // the cluster knows of a pin
	all       []*simProcess // parents first
	zombies   []zombie
	lastPID   int
	looks     int          // calls of Tree and State
	acted     func(Action) // called before each action
}

type zombie struct {
	Reaped
	session int
}

func newHost(terms Terms, first simProcess, acted func(Action)) *host {
	h := &host{herd: Herd{Terms: terms}, now: time.Hour, lastPID: reaper, acted: acted}
	h.fork(reaper, first, false)
	h.step(Started{Command: command, Session: reaper})
	return h
}

func (h *host) find(pid int) *simProcess {
	if i := slices.IndexFunc(h.all, func(p *simProcess) bool { return p.PID == pid }); i >= 0 {
		return h.all[i]
	}
	return nil
}

func (h *host) fork(parent int, p simProcess, setsid bool) {
	h.lastPID++
	p.PID, p.Parent, p.Session = h.lastPID, parent, reaper
	if setsid {
		p.Session = p.PID
	} else if parent != reaper {
		p.Session = h.find(parent).Session
	}
	if p.watched {
		p.Watcher, p.untraceable = parent, true
	}
	h.all = append(h.all, &p)
}

func (h *host) exit(p *simProcess, status syscall.WaitStatus) {
	h.all = slices.DeleteFunc(h.all, func(q *simProcess) bool { return q == p })
	for _, child := range h.all {
		if child.Parent == p.PID {
			child.Parent = reaper
		}
	}
	if p.Parent == reaper {
		h.zombies = append(h.zombies, zombie{Reaped{p.PID, status, status.Signaled()}, p.Session})
	}
}

func (h *host) signal(p *simProcess, sig syscall.Signal) {
	switch {
	case sig == syscall.SIGKILL:
		h.exit(p, syscall.WaitStatus(sig))
		return
	case sig == syscall.SIGSTOP:
		p.stopping, p.stopped = p.stopping || p.runs(), true
	case sig == syscall.SIGCONT:
		p.stopped = false
	case !p.stubborn && sig != syscall.SIGCHLD:
		p.pending = sig
	}
	h.deliver(p)
}

func (h *host) deliver(p *simProcess) {
	if p.pending != 0 && p.runs() {
		h.exit(p, syscall.WaitStatus(p.pending))
	}
}

func (h *host) step(e Event) {
	for _, a := range h.herd.Step(e, h) {
		h.acted(a)
		switch p := h.find(a.Process.PID); {
		case a.Verb == Release:
			h.release()
		case p == nil || p.Barred || a.Verb == Stop || a.Verb == Retire:
		case a.Verb == Send:
			h.signal(p, a.Signal)
		case a.Verb == Await:
			p.stopping = false
		default:
			h.seize(p)
		}
	}
}

func (h *host) seize(p *simProcess) {
	if p.forksOnStop && p.runs() {
		p.forksOnStop = false
		h.fork(p.PID, simProcess{}, false)
	}
	if p.untraceable || p.Hidden {
		h.step(Refused{p.PID})
		return
	}
	p.stopping, p.seized = p.stopping || p.runs(), true
}

func (h *host) release() {
	done := true
	for _, p := range slices.Clone(h.all) {
		p.seized = p.seized && p.busy
		done = done && !p.seized
		h.deliver(p)
	}
	if done {
		h.step(Released{})
	}
}

// wait reaps children and sends ticks until the time has passed, or the job is over.
func (h *host) wait(d time.Duration) {
	until := h.now + d
	for range 100_000 {
		switch next := h.herd.Next(); {
		case len(h.zombies) > 0:
			z := h.zombies[0]
			h.zombies = h.zombies[1:]
			h.step(z.Reaped)
		case next == 0 || next > until || h.herd.Over():
			h.advance(until)
			return
		default:
			h.advance(next)
			h.step(Tick{})
		}
	}
	panic("the herd asks for ticks without end")
}

func (h *host) advance(to time.Duration) {
	if to > h.now {
		h.now = to
		for _, p := range h.all {
			p.stopping = false
		}
	}
}

// killShepherd leaves the wrapper with its copy of the progress.
func (h *host) killShepherd() {
	h.herd = Herd{Terms: h.herd.Terms, Progress: h.herd.Progress}
	for _, p := range slices.Clone(h.all) {
		if p.seized { // PTRACE_O_EXITKILL
			h.signal(p, syscall.SIGKILL)
		}
	}
	h.step(Survived{})
}

func (h *host) Now() time.Duration { return h.now }
func (h *host) Late() bool         { return h.late }

func (h *host) PinConfirmed() bool { return h.confirmed }

func (h *host) Children() (children []Child) {
	for _, p := range h.all {
		if p.Parent == reaper {
			children = append(children, Child{p.PID, p.Session, h.find(p.Session) == nil, p.shepherd, p.monitor, p.attached, p.removes, p.idle, p.stoppable, false})
		}
	}
	for _, z := range h.zombies {
		children = append(children, Child{PID: z.PID, Session: z.session})
	}
	return children
}

func (h *host) Tree() (tree []Process) {
	h.looks++
	shown := map[int]bool{reaper: true}
	for _, p := range h.all {
		if shown[p.Parent] {
			tree, shown[p.PID] = append(tree, p.Process), !p.Hidden
		}
	}
	return tree
}

func (h *host) State(process Process) State {
	h.looks++
	switch p := h.find(process.PID); {
	case p == nil:
		return Gone
	case p.Hidden || p.busy || p.runs():
		return Running
	case p.seized:
		return Traced
	}
	return Stopped
}

func describe(a Action) string {
	switch a.Verb {
	case Send:
		return fmt.Sprint(unix.SignalName(a.Signal)[len("SIG"):], " ", a.Process.PID)
	case Seize:
		return fmt.Sprint("seize ", a.Process.PID)
	case Stop:
		return fmt.Sprint("stop ", a.Process.PID, " by ", unix.SignalName(a.Signal))
	case Retire:
		return fmt.Sprint("retire ", a.Process.PID)
	case Await:
		return fmt.Sprint("await ", a.Process.PID)
	}
	return "release"
}

func (h *host) Adopted() []Child { return h.Children() }

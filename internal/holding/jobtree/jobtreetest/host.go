// Package jobtreetest is a model of the kernel's process tree, with a [jobtree.Rules] on it. The tests of package
// jobtree play scripts on it, and the simulation of the cluster gives one to each of its jobs.
//
// A [Host] has no goroutine and reads no clock. Its owner changes the processes, sets the facts that the
// rules may look at, and lets time pass with [Host.Wait].
package jobtreetest

import (
	"fmt"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
)

const (
	// Reaper is the pid of the job tree's process, and the wrapper's session.
	Reaper = 1
	// Command is the pid of the command.
	Command = 2
)

// Process is a process of a [Host]. The caller of [Host.Fork] sets its traits, and the host sets the rest.
type Process struct {
	jobtree.Process
	Untraceable                bool
	Observed                   bool // its parent would see a SIGSTOP
	Stubborn                   bool // it ignores all signals that it can
	Shepherd, Conmon, Attached bool // see jobtree.Child
	Removes, Idle, Stoppable   bool // see jobtree.Child
	Busy                       bool // it is in a system call, so it neither stops nor can be released
	NoPipe                     bool // it has closed the work pipe, or its parent had
	Secret                     bool // the host does not show its descriptors
	ForksOnStop                bool // it forks just before it is seized

	Seized, Stopped bool
	Stopping        bool // it is on its way to a stop, and can still see a child stop
	pending         syscall.Signal
}

// Runs reports whether the process can do work.
func (p *Process) Runs() bool { return !p.Seized && !p.Stopped }

// Host is the process tree of one job. It is the [jobtree.View] of its Rules, and carries the actions out.
type Host struct {
	Rules     jobtree.Rules
	Clock     time.Duration // the result of Now; it starts at one hour
	IsLate    bool          // the job's deadline has passed; after setting it, pass a jobtree.Tick to Step
	Confirmed bool          // the cluster knows of a pin
	All       []*Process    // the living processes, parents first
	Zombies   []Zombie
	LastPID   int
	Looks     int // the number of calls of Tree and State

	acted func(jobtree.Action)
}

// A Zombie is a child of the reaper that has ended, and that [Host.Wait] has yet to report.
type Zombie struct {
	jobtree.Reaped
	session int
}

// New starts a job whose command has the traits of first. The host calls acted before each action of the job tree.
func New(terms jobtree.Terms, first Process, acted func(jobtree.Action)) *Host {
	h := &Host{Rules: jobtree.Rules{Terms: terms}, Clock: time.Hour, LastPID: Reaper, acted: acted}
	h.Fork(Reaper, first, false)
	h.Step(jobtree.Started{Command: Command, Session: Reaper})
	return h
}

// Find returns a living process, or nil.
func (h *Host) Find(pid int) *Process {
	if i := slices.IndexFunc(h.All, func(p *Process) bool { return p.PID == pid }); i >= 0 {
		return h.All[i]
	}
	return nil
}

// Fork adds a process with the traits of p, and gives it the next pid. The parent [Reaper] makes an orphan.
func (h *Host) Fork(parent int, p Process, setsid bool) {
	h.LastPID++
	p.PID, p.Parent, p.Session = h.LastPID, parent, Reaper
	if setsid {
		p.Session = p.PID
	} else if parent != Reaper {
		p.Session = h.Find(parent).Session
	}
	if parent != Reaper && h.Find(parent).NoPipe {
		p.NoPipe = true
	}
	if p.Observed {
		p.Watcher, p.Untraceable = parent, true
	}
	h.All = append(h.All, &p)
}

// Exit ends a process. The job tree learns of that in [Host.Wait].
func (h *Host) Exit(p *Process, status syscall.WaitStatus) {
	h.All = slices.DeleteFunc(h.All, func(q *Process) bool { return q == p })
	for _, child := range h.All {
		if child.Parent == p.PID {
			child.Parent = Reaper
		}
	}
	if p.Parent == Reaper {
		bySignal := status.Signaled() || status.ExitStatus() > 128 && status.ExitStatus() <= 128+64 // see job.BySignal
		h.Zombies = append(h.Zombies, Zombie{jobtree.Reaped{PID: p.PID, Status: status, BySignal: bySignal}, p.Session})
	}
}

// Signal sends a signal to a process.
func (h *Host) Signal(p *Process, sig syscall.Signal) {
	switch {
	case sig == syscall.SIGKILL:
		h.Exit(p, syscall.WaitStatus(sig))
		return
	case sig == syscall.SIGSTOP:
		p.Stopping, p.Stopped = p.Stopping || p.Runs(), true
	case sig == syscall.SIGCONT:
		p.Stopped = false
	case !p.Stubborn && sig != syscall.SIGCHLD:
		p.pending = sig
	}
	h.deliver(p)
}

func (h *Host) deliver(p *Process) {
	if p.pending != 0 && p.Runs() {
		h.Exit(p, syscall.WaitStatus(p.pending))
	}
}

// Step gives the job tree an event, and carries its actions out.
func (h *Host) Step(e jobtree.Event) {
	for _, a := range h.Rules.Step(e, h) {
		h.acted(a)
		switch p := h.Find(a.Process.PID); {
		case a.Verb == jobtree.Release:
			h.release()
		case p == nil || p.Barred || a.Verb == jobtree.Stop || a.Verb == jobtree.Retire:
		case a.Verb == jobtree.Send:
			h.Signal(p, a.Signal)
		case a.Verb == jobtree.Await:
			p.Stopping = false
		default:
			h.seize(p)
		}
	}
}

func (h *Host) seize(p *Process) {
	if p.ForksOnStop && p.Runs() {
		p.ForksOnStop = false
		h.Fork(p.PID, Process{}, false)
	}
	if p.Untraceable || p.Hidden {
		h.Step(jobtree.Refused{PID: p.PID})
		return
	}
	p.Stopping, p.Seized = p.Stopping || p.Runs(), true
}

func (h *Host) release() {
	done := true
	for _, p := range slices.Clone(h.All) {
		p.Seized = p.Seized && p.Busy
		done = done && !p.Seized
		h.deliver(p)
	}
	if done {
		h.Step(jobtree.Released{})
	}
}

// Wait reaps children and sends ticks until the time d has passed, or the job is over.
func (h *Host) Wait(d time.Duration) {
	until := h.Clock + d
	for range 100_000 {
		switch next := h.Rules.Next(); {
		case len(h.Zombies) > 0:
			z := h.Zombies[0]
			h.Zombies = h.Zombies[1:]
			h.Step(z.Reaped)
		case next == 0 || next > until || h.Rules.Over():
			h.Advance(until)
			return
		default:
			h.Advance(next)
			h.Step(jobtree.Tick{})
		}
	}
	panic("the job tree asks for ticks without end")
}

// Advance moves the clock forward, and does not let the job tree run.
func (h *Host) Advance(to time.Duration) {
	if to > h.Clock {
		h.Clock = to
		for _, p := range h.All {
			p.Stopping = false
		}
	}
}

// KillShepherd leaves the wrapper with its copy of the progress.
func (h *Host) KillShepherd() {
	h.Rules = jobtree.Rules{Terms: h.Rules.Terms, Progress: h.Rules.Progress}
	for _, p := range slices.Clone(h.All) {
		if p.Seized { // PTRACE_O_EXITKILL
			h.Signal(p, syscall.SIGKILL)
		}
	}
	h.Step(jobtree.Survived{})
}

// Now implements [jobtree.View], like the methods below.
func (h *Host) Now() time.Duration { return h.Clock }

func (h *Host) Late() bool { return h.IsLate }

func (h *Host) PinConfirmed() bool { return h.Confirmed }

func (h *Host) Relays(pid int) bool {
	p := h.Find(pid)
	return p != nil && p.Relays
}

func (h *Host) MayHoldPipe(pid int) bool {
	if !slices.ContainsFunc(h.All, func(p *Process) bool { return !p.NoPipe }) {
		return false
	}
	family := make(map[int]bool)
	return slices.ContainsFunc(h.All, func(p *Process) bool {
		family[p.PID] = p.PID == pid || family[p.Parent]
		isUnreadable := p.Secret || p.Barred || p.Hidden
		return family[p.PID] && (!p.NoPipe || isUnreadable)
	})
}

func (h *Host) Adopted() []jobtree.Child { return h.Children() }

func (h *Host) Children() (children []jobtree.Child) {
	for _, p := range h.All {
		if p.Parent == Reaper {
			children = append(children, jobtree.Child{
				PID: p.PID, Session: p.Session, Leaderless: h.Find(p.Session) == nil, Shepherd: p.Shepherd,
				Conmon: p.Conmon, Attached: p.Attached, Removes: p.Removes, Idle: p.Idle, Stoppable: p.Stoppable,
			})
		}
	}
	for _, z := range h.Zombies {
		children = append(children, jobtree.Child{PID: z.PID, Session: z.session})
	}
	return children
}

func (h *Host) Tree() (tree []jobtree.Process) {
	h.Looks++
	shown := map[int]bool{Reaper: true}
	for _, p := range h.All {
		if shown[p.Parent] {
			tree, shown[p.PID] = append(tree, p.Process), !p.Hidden
		}
	}
	return tree
}

func (h *Host) State(process jobtree.Process) jobtree.State {
	h.Looks++
	switch p := h.Find(process.PID); {
	case p == nil:
		return jobtree.Gone
	case p.Hidden || p.Busy || p.Runs():
		return jobtree.Running
	case p.Seized:
		return jobtree.Traced
	}
	return jobtree.Stopped
}

// Describe returns an action in the words of the scripts.
func Describe(a jobtree.Action) string {
	switch a.Verb {
	case jobtree.Send:
		return fmt.Sprint(unix.SignalName(a.Signal)[len("SIG"):], " ", a.Process.PID)
	case jobtree.Seize:
		return fmt.Sprint("seize ", a.Process.PID)
	case jobtree.Stop:
		return fmt.Sprint("stop ", a.Process.PID, " by ", unix.SignalName(a.Signal))
	case jobtree.Retire:
		return fmt.Sprint("retire ", a.Process.PID)
	case jobtree.Await:
		return fmt.Sprint("await ", a.Process.PID)
	}
	return "release"
}

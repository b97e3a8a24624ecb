// Package herdtest is a model of the kernel's process tree, with a [herd.Herd] on it. The tests of package
// herd play scripts on it, and the simulation of the cluster gives one to each of its jobs.
//
// A [Host] has no goroutine and reads no clock. Its owner changes the processes, sets the facts that the
// herd may look at, and lets time pass with [Host.Wait].
package herdtest

import (
	"fmt"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/holding/herd"
)

const (
	// Reaper is the pid of the herd's process, and the wrapper's session.
	Reaper = 1
	// Command is the pid of the command.
	Command = 2
)

// Process is a process of a [Host]. The caller of [Host.Fork] sets its traits, and the host sets the rest.
type Process struct {
	herd.Process
	Untraceable                bool
	Observed                   bool // its parent would see a SIGSTOP
	Stubborn                   bool // it ignores all signals that it can
	Shepherd, Conmon, Attached bool // see herd.Child
	Removes, Idle, Stoppable   bool // see herd.Child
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

// Host is the process tree of one job. It is the [herd.View] of its Herd, and carries the actions out.
type Host struct {
	Herd      herd.Herd
	Clock     time.Duration // the result of Now; it starts at one hour
	IsLate    bool          // the job's deadline has passed; after setting it, pass a herd.Tick to Step
	Confirmed bool          // the cluster knows of a pin
	All       []*Process    // the living processes, parents first
	Zombies   []Zombie
	LastPID   int
	Looks     int // the number of calls of Tree and State

	acted func(herd.Action)
}

// A Zombie is a child of the reaper that has ended, and that [Host.Wait] has yet to report.
type Zombie struct {
	herd.Reaped
	session int
}

// New starts a job whose command has the traits of first. The host calls acted before each action of the herd.
func New(terms herd.Terms, first Process, acted func(herd.Action)) *Host {
	h := &Host{Herd: herd.Herd{Terms: terms}, Clock: time.Hour, LastPID: Reaper, acted: acted}
	h.Fork(Reaper, first, false)
	h.Step(herd.Started{Command: Command, Session: Reaper})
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

// Exit ends a process. The herd learns of that in [Host.Wait].
func (h *Host) Exit(p *Process, status syscall.WaitStatus) {
	h.All = slices.DeleteFunc(h.All, func(q *Process) bool { return q == p })
	for _, child := range h.All {
		if child.Parent == p.PID {
			child.Parent = Reaper
		}
	}
	if p.Parent == Reaper {
		bySignal := status.Signaled() || status.ExitStatus() > 128 && status.ExitStatus() <= 128+64 // see job.BySignal
		h.Zombies = append(h.Zombies, Zombie{herd.Reaped{PID: p.PID, Status: status, BySignal: bySignal}, p.Session})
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

// Step gives the herd an event, and carries its actions out.
func (h *Host) Step(e herd.Event) {
	for _, a := range h.Herd.Step(e, h) {
		h.acted(a)
		switch p := h.Find(a.Process.PID); {
		case a.Verb == herd.Release:
			h.release()
		case p == nil || p.Barred || a.Verb == herd.Stop || a.Verb == herd.Retire:
		case a.Verb == herd.Send:
			h.Signal(p, a.Signal)
		case a.Verb == herd.Await:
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
		h.Step(herd.Refused{PID: p.PID})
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
		h.Step(herd.Released{})
	}
}

// Wait reaps children and sends ticks until the time d has passed, or the job is over.
func (h *Host) Wait(d time.Duration) {
	until := h.Clock + d
	for range 100_000 {
		switch next := h.Herd.Next(); {
		case len(h.Zombies) > 0:
			z := h.Zombies[0]
			h.Zombies = h.Zombies[1:]
			h.Step(z.Reaped)
		case next == 0 || next > until || h.Herd.Over():
			h.Advance(until)
			return
		default:
			h.Advance(next)
			h.Step(herd.Tick{})
		}
	}
	panic("the herd asks for ticks without end")
}

// Advance moves the clock forward, and does not let the herd run.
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
	h.Herd = herd.Herd{Terms: h.Herd.Terms, Progress: h.Herd.Progress}
	for _, p := range slices.Clone(h.All) {
		if p.Seized { // PTRACE_O_EXITKILL
			h.Signal(p, syscall.SIGKILL)
		}
	}
	h.Step(herd.Survived{})
}

// Now implements [herd.View], like the methods below.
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

func (h *Host) Adopted() []herd.Child { return h.Children() }

func (h *Host) Children() (children []herd.Child) {
	for _, p := range h.All {
		if p.Parent == Reaper {
			children = append(children, herd.Child{
				PID: p.PID, Session: p.Session, Leaderless: h.Find(p.Session) == nil, Shepherd: p.Shepherd,
				Conmon: p.Conmon, Attached: p.Attached, Removes: p.Removes, Idle: p.Idle, Stoppable: p.Stoppable,
			})
		}
	}
	for _, z := range h.Zombies {
		children = append(children, herd.Child{PID: z.PID, Session: z.session})
	}
	return children
}

func (h *Host) Tree() (tree []herd.Process) {
	h.Looks++
	shown := map[int]bool{Reaper: true}
	for _, p := range h.All {
		if shown[p.Parent] {
			tree, shown[p.PID] = append(tree, p.Process), !p.Hidden
		}
	}
	return tree
}

func (h *Host) State(process herd.Process) herd.State {
	h.Looks++
	switch p := h.Find(process.PID); {
	case p == nil:
		return herd.Gone
	case p.Hidden || p.Busy || p.Runs():
		return herd.Running
	case p.Seized:
		return herd.Traced
	}
	return herd.Stopped
}

// Describe returns an action in the words of the scripts.
func Describe(a herd.Action) string {
	switch a.Verb {
	case herd.Send:
		return fmt.Sprint(unix.SignalName(a.Signal)[len("SIG"):], " ", a.Process.PID)
	case herd.Seize:
		return fmt.Sprint("seize ", a.Process.PID)
	case herd.Stop:
		return fmt.Sprint("stop ", a.Process.PID, " by ", unix.SignalName(a.Signal))
	case herd.Retire:
		return fmt.Sprint("retire ", a.Process.PID)
	case herd.Await:
		return fmt.Sprint("await ", a.Process.PID)
	}
	return "release"
}

package simulation

import (
	"cmp"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/holding/jobtree/jobtreetest"
)

// This file is the model of package job. It gives the events of a process tree to the real job tree, and the job tree's
// progress to the holder. Everything here needs f.mu.

// A shape says which processes a command has.
const (
	singleShape     = "single"      // one process, which dies of SIGTERM
	makeShape       = "make"        // the command has a child that needs some time to clean up
	trapShape       = "trap"        // the command exits with 0 at SIGTERM, and leaves a child that ignores that signal
	daemonShape     = "daemon"      // the command starts a daemon that ignores SIGTERM
	sudoShape       = "sudo"        // the command passes SIGTERM on to a child that nobody else may signal, and ends with that child
	rootDaemonShape = "sudo-daemon" // the command starts a daemon that nobody may signal
	sudoAlarmShape  = "sudo-alarm"  // like sudoShape, but the child ignores SIGTERM, and the command kills it at SIGALRM
	podmanShape     = "podman"      // see startPodman
	nestedShape     = "nested"      // the command calls lockersh
	dockerShape     = "docker"      // the command waits for a container
)

// fateShapes lacks dockerShape, which follows from an option.
var fateShapes = []string{singleShape, makeShape, trapShape, daemonShape, sudoShape, rootDaemonShape, sudoAlarmShape, podmanShape, nestedShape}

// fateWork is the command of a lockersh, with all that it starts.
type fateWork struct {
	shape      string
	tree       *jobtreetest.Host // nil before the start
	habits     map[int]*habit    // by pid
	container  *fateContainer    // nil without a relay
	deadline   holder.Extension
	relayUntil time.Duration // the deadline of the container
	toldPin    string        // the cause of a pin, as the user has last heard it
	writes     fateWrites

	troubled       timeline // see engineTrouble
	commandEnded   time.Time
	allEnded       time.Time
	besideEnded    time.Time // when the process of --exec or --stdio has ended its work
	killed         time.Time // when the job tree has sent its first SIGKILL to a process that it cannot reach
	endedByItself  bool      // the command has
	obeyed         bool      // the command has exited with 0 after SIGTERM
	outerPause     bool      // an outer job relies on a pause
	pausedUnpinned bool      // the present pause has begun without a confirmed pin of a process, or for an outer job

	sudoTold                      time.Time // for the first time
	sudoHasSignal, sudoHasRelayed bool      // see relaySignal
	sudoHasAlarm                  bool

	events    []jobtree.Event // for a reaper that is stopped
	timer     *time.Timer
	lingersAt time.Time // when the holder hears that the job lingers; zero before the command is cut short
	workAt    time.Time // likewise, for the work that a command leaves at an ordinary end

	handle        *fateHandle // of the process that gets the news of the job
	takeoverState []byte      // nil until the shepherd knows the hold
	left          bool        // lockersh has left the job to the shepherd
	stopStandIn   func()      // nil unless the shepherd stands in
}

// habit is what a process does by itself.
type habit struct {
	born    time.Time
	endAt   time.Time // it exits then, or as soon as it runs after that time
	status  int
	cleanup time.Duration // if it is not 0, the process catches SIGTERM, and exits after this time
	told    bool          // it has caught SIGTERM
	exited  bool          // at endAt
	stopped bool          // by the user
	daemon  bool          // it has left its parent and its session
	counted bool          // the job tree has found that out

	excused bool // the manual says that it may outlast the lock
}

// jobTreeTerms are those that lockersh chooses by default.
func (j *fateJob) jobTreeTerms() jobtree.Terms {
	t := jobtree.Terms{LostSignal: syscall.SIGTERM, Grace: j.terms.Grace, Rest: jobtree.AwaitRest, Pause: j.failover, WaitAll: j.terms.WaitAll}
	t.WaitSession = j.terms.WaitSession || j.saves // the real runner waits for the work in the same way
	switch {
	case j.saves, j.lease && !j.has("kill-rest"):
		t.Rest = jobtree.KillRest
	case j.has("kill-rest"):
		t.Rest = jobtree.EndRest
	}
	return t
}

// startCommand lets the job begin.
func (j *fateJob) startCommand() {
	w, now := &j.work, time.Now()
	switch {
	case j.has("docker"):
		w.shape = dockerShape
	case j.saves, j.isInner():
		w.shape = singleShape
	case j.plan.shape == sudoAlarmShape:
		w.shape = sudoShape
	default:
		w.shape = j.plan.shape
	}
	switch {
	case j.has("files"):
		w.writes.from = now
	case j.has("writes"):
		w.writes.from = now.Add(between(j.rng, 0, j.host.term))
	}
	end, cleanup := now.Add(j.plan.length), between(j.rng, time.Millisecond, j.terms.Grace)
	command := &habit{born: now, endAt: end}
	if j.saves && j.host.cannotRestore > 0 {
		j.task.stoodAside = true
		j.noRun, command.endAt, command.status = true, now, notHereStatus
	}
	w.habits = map[int]*habit{jobtreetest.Command: command}
	isSudo := w.shape == sudoShape
	catches := w.shape == trapShape || w.commandOnlyWaits()
	w.tree = jobtreetest.New(j.jobTreeTerms(), jobtreetest.Process{Stubborn: catches, Untraceable: isSudo, Process: jobtree.Process{Relays: isSudo}}, j.noteAction)
	switch w.shape {
	case makeShape:
		w.fork(jobtreetest.Process{Stubborn: true}, habit{endAt: end, cleanup: cleanup})
	case trapShape:
		command.cleanup = cleanup / 2
		w.fork(jobtreetest.Process{Stubborn: true}, habit{endAt: end})
	case daemonShape, rootDaemonShape:
		w.tree.Fork(jobtreetest.Reaper, jobtreetest.Process{Stubborn: true, Process: jobtree.Process{Barred: w.shape == rootDaemonShape}}, true)
		w.habits[w.tree.LastPID] = &habit{born: now, endAt: end.Add(time.Second), daemon: true}
	case sudoShape:
		command.endAt = now.Add(forever)
		if j.plan.dice%3 == 0 || j.plan.shape == sudoAlarmShape { // the work ignores SIGTERM
			cleanup = 0
		}
		w.fork(jobtreetest.Process{NoPipe: true, Process: jobtree.Process{Barred: true}}, habit{endAt: end, cleanup: cleanup})
	case nestedShape:
		j.host.after(tick, j.callLockersh)
	case podmanShape:
		j.startPodman(end, cleanup)
	case dockerShape:
		command.endAt = now.Add(forever)
		j.startRelay(end)
	}
	j.begin()
	j.update()
}

// commandOnlyWaits reports whether the command ends with another process, which does the work.
func (w *fateWork) commandOnlyWaits() bool { return w.shape == sudoShape || w.shape == podmanShape }

// fork gives the command a child.
func (w *fateWork) fork(traits jobtreetest.Process, h habit) {
	h.born = time.Now()
	w.tree.Fork(jobtreetest.Command, traits, false)
	w.habits[w.tree.LastPID] = &h
}

// noteAction sees each action of the job tree before the kernel carries it out.
func (j *fateJob) noteAction(a jobtree.Action) {
	w := &j.work
	p, h := w.tree.Find(a.Process.PID), w.habits[a.Process.PID]
	switch {
	case a.Verb == jobtree.Stop:
		j.stopPodman()
	case a.Signal == syscall.SIGALRM && j.plan.shape == sudoAlarmShape:
		j.host.judgeEnding(j, commandOrProgram, "has a sudo that is told to kill")
		j.host.reached["call sudo-kills"], w.sudoHasAlarm = true, true
	}
	ends := a.Verb == jobtree.Send && (a.Signal == syscall.SIGTERM || a.Signal == syscall.SIGKILL)
	if p == nil || !ends || h.excused {
		return
	}
	target := restOfJob
	if p.PID == jobtreetest.Command || w.shape == podmanShape {
		target = commandOrProgram
	}
	j.host.judgeEnding(j, target, fmt.Sprint("gets ", jobtreetest.Describe(a)))
	switch {
	case a.Signal == syscall.SIGKILL && p.Relays:
		j.host.judgeKillOfSudo(j)
	case a.Signal == syscall.SIGKILL && p.Barred:
		w.killed = cmp.Or(w.killed, time.Now())
	case a.Signal == syscall.SIGKILL, p.Barred:
	case p.Relays:
		w.sudoTold, w.sudoHasSignal = cmp.Or(w.sudoTold, time.Now()), true
	default:
		h.tell()
	}
}

// tell is SIGTERM for a process that may catch it.
func (h *habit) tell() {
	if h.cleanup > 0 && !h.told {
		h.told, h.endAt = true, time.Now().Add(h.cleanup)
	}
}

// belowSudo is the pid of the work of sudoShape.
const belowSudo = jobtreetest.Command + 1

// relaySignal lets sudo pass SIGTERM on, and kill after SIGALRM. It can do so only while it runs, and its own death sends nothing (sudo(8)).
func (w *fateWork) relaySignal() {
	sudo := w.tree.Find(jobtreetest.Command)
	if w.sudoHasSignal && sudo != nil && sudo.Runs() {
		w.sudoHasSignal, w.sudoHasRelayed = false, true
		w.habits[belowSudo].tell()
	}
	if w.sudoHasAlarm && sudo != nil && sudo.Runs() {
		work, killAt := w.habits[belowSudo], time.Now().Add(2*time.Second)
		w.sudoHasAlarm = false
		if killAt.Before(work.endAt) {
			work.endAt, work.status = killAt, 128+int(syscall.SIGKILL)
		}
	}
}

// reaper returns the process that has the job tree, or nil if lockersh and the shepherd are both gone.
func (j *fateJob) reaper() *fateProcess {
	for _, p := range []*fateProcess{j.shepherd, j.wrapper} {
		if p.lives() {
			return p
		}
	}
	return nil
}

// order gives the job tree an event.
func (j *fateJob) order(e jobtree.Event) {
	j.work.events = append(j.work.events, e)
	j.update()
}

// extend moves the deadline forward.
func (j *fateJob) extend(e holder.Extension) {
	w := &j.work
	if e.Until < w.deadline.Until {
		return
	}
	w.deadline = e
	j.update()
}

func (j *fateJob) late() bool {
	return j.work.deadline.Until != 0 && j.wrapper.kernel.uptime() >= j.work.deadline.Until
}

// pins reports whether lockersh would find work that it cannot pause.
func (j *fateJob) pins() bool { return j.work.pins() || j.engineTrouble() }

// pins leaves the containers out.
func (w *fateWork) pins() bool {
	return w.tree != nil && slices.ContainsFunc(w.tree.Rules.Freed.Without(w.tree.Tree()), jobtree.Process.Pins)
}

// isSpared reports whether a pause would harm the job, and its lock cannot move.
func (w *fateWork) isSpared() bool {
	return w.deadline.Pinned && w.hasProcess(func(p *jobtreetest.Process, _ *habit) bool { return p.Observed })
}

// settle does all that is due in the job, and sets the timer for the next step.
func (j *fateJob) settle() {
	w := &j.work
	if w.tree == nil {
		return
	}
	w.tree.Advance(j.treeClock(time.Now()))
	j.settleContainer()
	j.endProcessesWhenDue()
	if j.reaper().runs() {
		j.runJobTree()
	}
	if j.stops == 0 {
		w.continueAll()
	}
	j.endProcessesWhenDue() // the end of a pause may have let them run
	if j.reaper().runs() {
		w.tree.Wait(0)
		j.reportProgress()
	}
	w.followContainer()
	j.excuseDaemons()
	j.settleInnerCalls()
	j.settleWrites()
	if !w.remains() {
		j.ended, w.allEnded = true, cmp.Or(w.allEnded, time.Now())
	}
	j.setTimer()
}

// treeClock converts a moment for the job tree, whose clock starts at one hour.
func (j *fateJob) treeClock(t time.Time) time.Duration { return time.Hour + t.Sub(j.began) }

func (j *fateJob) endProcessesWhenDue() {
	w := &j.work
	w.relaySignal()
	w.followContainer()
	for _, p := range slices.Backward(slices.Clone(w.tree.All)) {
		h := w.habits[p.PID]
		if !p.Runs() || time.Now().Before(h.endAt) {
			continue
		}
		w.tree.Exit(p, syscall.WaitStatus(h.status<<8))
		h.exited = true
		w.followContainer()
		if w.shape == sudoShape && p.PID == belowSudo {
			sudo := w.habits[jobtreetest.Command]
			sudo.endAt, sudo.status, sudo.told = time.Now(), h.status, h.told
		}
		if p.PID == jobtreetest.Command {
			j.finished, w.endedByItself = !h.told && h.status == 0, !h.told && h.status < 128 && !w.tree.Rules.Lost
			w.obeyed = h.told && h.status == 0
		}
		if h.status == savedStatus {
			w.killAll()
		}
	}
}

// excuseDaemons finds the processes that keep no lock. They end a second later. But root's daemon stays, so that
// a lockersh which waited for it would be stuck.
func (j *fateJob) excuseDaemons() {
	w := &j.work
	if !commandLives(j) {
		w.commandEnded = cmp.Or(w.commandEnded, time.Now())
	}
	for _, p := range w.tree.All {
		h := w.habits[p.PID]
		h.counted = h.counted || h.daemon && slices.Contains(w.tree.Rules.Daemons, p.Session) || w.tree.Rules.Freed.Has(p.PID, p.Session)
		if !h.daemon || h.excused || w.commandEnded.IsZero() {
			continue
		}
		h.excused = j.host.useExcuse(daemonExcuses, j, j.hold())
		switch {
		case h.excused && h.counted && p.Barred:
			h.endAt = time.Now().Add(forever)
		case h.excused:
			h.endAt = time.Now().Add(time.Second)
		}
	}
}

func (j *fateJob) runJobTree() {
	w := &j.work
	late, pinned := j.late(), w.deadline.Pinned
	changed := late != w.tree.IsLate || pinned != w.tree.Confirmed
	w.tree.IsLate, w.tree.Confirmed = late, pinned
	w.tree.Wait(0)
	events := w.events
	w.events = nil
	if changed {
		events = append(events, jobtree.Tick{})
	}
	wasPaused := w.tree.Rules.Paused
	for _, e := range events {
		if !w.done() {
			w.tree.Step(e)
			w.tree.Wait(0)
		}
	}
	if paused := w.tree.Rules.Paused; paused != wasPaused {
		w.pausedUnpinned = !w.isSpared() || w.outerPause
		j.host.note(j.lock, "%s is paused: %v", j, paused)
	}
}

// done reports whether the job tree's part is over: see job.Job.Done.
func (w *fateWork) done() bool {
	h := &w.tree.Rules
	return h.Over() || h.Lost && h.Stuck
}

func (w *fateWork) result() holder.Result {
	h := &w.tree.Rules
	r := holder.Result{Status: h.Status.ExitStatus(), Lost: h.Lost, Expired: h.Expired}
	r.Outlived = len(h.OutOfReach(w.tree.Tree())) > 0
	if h.Status.Signaled() {
		r.Status = 128 + int(h.Status.Signal())
	}
	if h.Stuck {
		r.Survivors = len(h.Workers(h.Freed.Without(w.tree.Tree())))
	}
	return r
}

// reportProgress gives the holder the events that it has not had yet.
func (j *fateJob) reportProgress() {
	w := &j.work
	h, k := &w.tree.Rules, w.handle
	awaitsRest := h.Rest == jobtree.AwaitRest && !h.Aborted || h.Stuck
	if w.lingersAt.IsZero() && h.CutShort() && awaitsRest {
		w.lingersAt = time.Now().Add(100 * time.Millisecond)
	}
	awaitsWork := h.AwaitsWork() && !j.saves
	if w.workAt.IsZero() && awaitsWork {
		w.workAt = time.Now().Add(jobtree.QuietTime)
	}
	if k != nil && j.shepherd.dead {
		k.alone.set()
	}
	if k == nil || k.done.isSet() {
		return
	}
	if h.Ended {
		k.ended.set()
	}
	lingers := !w.lingersAt.IsZero() && !time.Now().Before(w.lingersAt) && !h.Lost
	switch {
	case w.done():
		k.result, k.endedPaused = w.result(), h.Paused
		k.ended.set()
		k.done.set()
	case lingers && !k.hasLingered:
		k.hasLingered = true
		offer[holder.Event](k.lingers, holder.Lingers{Result: w.result(), Used: between(j.rng, 0, time.Second)})
	case awaitsWork && !time.Now().Before(w.workAt) && !k.knowsOfWork:
		k.knowsOfWork = true
		offer[holder.Event](k.lingers, holder.WorkStays{Result: w.result(), HasRelay: w.container != nil})
	}
}

func (j *fateJob) setTimer() {
	w, now := &j.work, time.Now()
	next := now.Add(forever)
	consider := func(t time.Time) {
		if t.After(now) && t.Before(next) {
			next = t
		}
	}
	for _, p := range w.tree.All {
		consider(w.habits[p.PID].endAt)
	}
	if tick := w.tree.Rules.Next(); tick != 0 && !w.tree.Rules.Over() {
		consider(now.Add(tick - j.treeClock(now)))
	}
	if c := w.container; c != nil {
		consider(c.endAt)
		consider(c.killAt)
		consider(j.wrapper.kernel.timeOf(w.relayUntil))
	}
	consider(w.lingersAt)
	consider(w.workAt)
	consider(w.writes.from)
	consider(j.wrapper.kernel.timeOf(w.deadline.Until))
	switch {
	case j.host.ctx.Err() != nil:
	case w.timer == nil:
		w.timer = time.AfterFunc(next.Sub(now), func() { j.host.locked(j.update) })
	default:
		w.timer.Reset(next.Sub(now))
	}
}

// closeAnchors closes the anchors that no process has any more. sudo closes the copy of its child.
func (j *fateJob) closeAnchors() {
	w := &j.work
	hasCopies := w.tree != nil && slices.ContainsFunc(w.tree.All, func(p *jobtreetest.Process) bool { return !p.Barred })
	j.anchors = slices.DeleteFunc(j.anchors, func(a *fateAnchor) bool {
		open := a.owner.lives() || a.inherited && hasCopies
		if !open {
			_ = a.Close()
		}
		return !open
	})
}

// hasProcess reports whether a process that needs the lock meets a condition.
func (w *fateWork) hasProcess(condition func(*jobtreetest.Process, *habit) bool) bool {
	return w.tree != nil && slices.ContainsFunc(w.tree.All, func(p *jobtreetest.Process) bool {
		h := w.habits[p.PID]
		return !h.excused && condition(p, h)
	})
}

func (w *fateWork) remains() bool {
	return w.container.exists() || w.hasProcess(func(*jobtreetest.Process, *habit) bool { return true })
}

// hasEndlessWork reports whether a process that nobody may signal ends only when the simulation closes.
func (w *fateWork) hasEndlessWork() bool {
	return w.hasProcess(func(p *jobtreetest.Process, h *habit) bool { return p.Barred && time.Until(h.endAt) > forever/2 })
}

func (w *fateWork) runsInPart() bool {
	return w.container.exists() && !w.container.paused || w.hasProcess(func(p *jobtreetest.Process, _ *habit) bool { return p.Runs() })
}

func (w *fateWork) standsInPart() bool {
	return w.container.exists() && w.container.paused || w.hasProcess(func(p *jobtreetest.Process, _ *habit) bool { return !p.Runs() })
}

// processes returns a copy of the list of living processes.
func (w *fateWork) processes() []*jobtreetest.Process {
	if w.tree == nil {
		return nil
	}
	return slices.Clone(w.tree.All)
}

func (w *fateWork) killAll() {
	for _, p := range w.processes() {
		w.tree.Signal(p, syscall.SIGKILL)
	}
}

func (w *fateWork) stopAll() {
	for _, p := range w.processes() {
		if !p.Barred && !p.Stopped {
			w.habits[p.PID].stopped = true
			w.tree.Signal(p, syscall.SIGSTOP)
		}
	}
}

// continueAll undoes stopAll. It leaves a process alone if only SIGSTOP keeps it in a pause.
func (w *fateWork) continueAll() {
	for _, p := range w.processes() {
		if h := w.habits[p.PID]; h.stopped && (p.Seized || !w.tree.Rules.Held) {
			h.stopped = false
			w.tree.Signal(p, syscall.SIGCONT)
		}
	}
}

// discard ends what is left of a job that is over.
func (w *fateWork) discard() {
	w.killAll()
	if w.timer != nil {
		w.timer.Stop()
	}
	if w.container != nil {
		w.container.discard()
	}
}

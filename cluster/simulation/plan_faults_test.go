package simulation

import (
	"cmp"
	"context"
	"math/rand/v2"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/holding/jobtree/jobtreetest"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// A fateFault does one thing to a job, to its host or to the servers. It knows neither its moment, nor the other
// faults, nor what should follow. Everything here needs f.mu.
type fateFault struct {
	name   string
	fits   func(*fateJob) bool
	strike func(blow)
}

// A blow is one use of a fault.
type blow struct {
	*fates
	job   *fateJob
	host  *fateHost // of the job
	rng   *rand.Rand
	lasts time.Duration
}

var fateFaults []fateFault

// faultsOfOption has the faults that matter most to an option. The generator draws them more often for locks with such jobs.
var faultsOfOption = map[string][]string{
	"pid-1": {"restart-pod"},
	"pod":   {"fail-proc", "hide-proc", "kill-job", "restart-node"}, "reentrant": {"cut", "cut", "kill-shepherd"},
	"program": {"fork", "fork", "kill-named", "close-ties", "hang-up", "end-in-doubt"}, "docker": {"cancel-twice", "stop-relay", "kill-with-relay", "hang-engine"},
	"failover": {"cut", "cut", "stop-job", "move"}, "exec": {"kill-parent", "stop-shepherd"}, "stdio": {"kill-parent", "signal-stdio", "break"},
	"for": {"break", "kill-named"}, "reserve": {"break", "finish", "extend", "extend"},
	"files": {"hang-filer", "hang-filer", "fill-filer", "break", "no-memory", "close-mounts", "cut-rack", "cancel"}, "writes": {"hang-filer", "open-file", "no-memory"},
	"slots": {"stop-slot", "stop-slot-wait", "cap", "fair", "max-hold", "move", "nest", "elsewhere", "drain-farm"}, "slow-failover": {"cut", "cut", "forget-name", "forget-silent", "pause-wait", "break"},
	"checkpoint": {"drain", "drain", "drain", "no-restore", "no-checkpoint", "hang-checkpoint", "troubled-drain", "troubled-drain"}, "preemptible": {"drain"},
	"checkpoint-every": {"run-again", "run-again", "kill-job", "drain", "troubled-drain"}, "standby": {"look", "run-again"},
}

func faultNamed(name string) fateFault {
	return fateFaults[slices.IndexFunc(fateFaults, func(f fateFault) bool { return f.name == name })]
}

func init() { // the faults start jobs, which refer to the list
	fateFaults = []fateFault{
		// The network.
		{"cut", anyJob, func(b blow) { b.cutWays([]*fateHost{b.host}, b.hosts, true) }},
		{"cut-outward", anyJob, func(b blow) { b.cutWays([]*fateHost{b.host}, b.hosts, false) }},
		{"cut-inward", anyJob, func(b blow) { b.cutWays(b.hosts, []*fateHost{b.host}, false) }},
		{"cut-link", anyJob, func(b blow) { b.cutWays([]*fateHost{b.host}, []*fateHost{b.server()}, b.chance(2)) }},
		{"outage", anyJob, blow.cutAll},
		{"delay", func(j *fateJob) bool { return j.lastConn != nil }, blow.delay},

		// Single processes.
		{"stop-lockersh", anyJob, func(b blow) { b.until(b.job.wrapper.stop()) }},
		{"stop-shepherd", func(j *fateJob) bool { return j.shepherd.lives() }, func(b blow) { b.until(b.job.shepherd.stop()) }},
		{"stop-relay", hasRelay, func(b blow) { b.until(b.job.work.container.relay.stop()) }},
		{"stop-job", anyJob, func(b blow) { b.until(b.job.stop()) }},
		{"kill-lockersh", anyJob, func(b blow) { b.job.killProcess(b.job.wrapper) }},
		{"kill-shepherd", isCommand, func(b blow) { b.job.killProcess(b.job.shepherd) }},
		{"kill-named", hasHold, func(b blow) { b.job.killProcess(b.processOf(b.job.hold().Process)) }},
		{"kill-command", commandLives, func(b blow) {
			b.job.cutShort, b.job.signalled = true, true
			b.job.order(jobtree.Order{Signal: syscall.SIGKILL})
		}},
		{"kill-job", anyJob, func(b blow) { b.job.kill() }},
		{"kill-with-relay", hasRelay, func(b blow) {
			b.job.work.container.relay.exit()
			b.job.kill()
		}},
		{"cancel", func(j *fateJob) bool { return !j.library && j.wrapper.runs() }, func(b blow) { b.job.terminate() }},
		{"cancel-twice", func(j *fateJob) bool { return !j.library && j.wrapper.runs() }, blow.cancelTwice},
		{"signal-stdio", func(j *fateJob) bool { return j.has("stdio") && j.holds() }, func(b blow) { offer[os.Signal](b.job.work.handle.signals, syscall.SIGTERM) }},
		{"kill-parent", isAnchoredBeside, blow.killParent},
		{"restart-pod", func(j *fateJob) bool { return j.wrapper.isFirst && j.holds() }, blow.restartPod},
		{"continue", func(j *fateJob) bool { return j.paused() && j.stops == 0 && j.reaper().runs() }, blow.continueWork},
		{"no-sockets", anyJob, func(b blow) { b.raise(&b.job.wrapper.noSockets) }},

		// What the work does.
		{"finish", (*fateJob).holds, func(b blow) { b.job.endWith(0) }},
		{"fail", commandLives, func(b blow) { b.job.endWith(1) }},
		{"end-command", func(j *fateJob) bool { return commandLives(j) && !j.work.commandOnlyWaits() }, func(b blow) { b.job.work.habits[jobtreetest.Command].endAt = time.Now() }},
		{"call-sudo", commandRuns, func(b blow) { b.fork(jobtreetest.Process{Process: jobtree.Process{Barred: true}}) }},
		{"debugger", canStartProgram, func(b blow) { b.fork(jobtreetest.Process{Observed: true}) }},
		{"open-file", func(j *fateJob) bool { return j.has("writes") && commandRuns(j) }, func(b blow) { b.job.work.writes.from = time.Now() }},
		{"nest", canNest, blow.nest},
		{"fork", isTied, func(b blow) { b.until(b.job.wrapper.startChild()) }},
		{"close-ties", isTied, func(b blow) { b.job.wrapper.stealTies() }},
		{"hang-up", isTied, blow.hangUp},

		// Hosts and their services.
		{"hang-filer", anyJob, func(b blow) { b.trouble("its file server hangs", &b.host.filerHangs) }},
		{"fill-filer", anyJob, func(b blow) { b.trouble("its file server is full", &b.host.filerIsFull) }},
		{"hang-engine", hasRelay, func(b blow) {
			if b.host.engineHangs == 0 {
				b.host.engineHung = time.Now()
			}
			b.trouble("its engine hangs", &b.host.engineHangs)
		}},
		{"hang-disk", anyJob, func(b blow) {
			b.host = b.server()
			b.trouble("its disk hangs", &b.host.diskHangs)
		}},
		{"no-tasks", anyJob, func(b blow) { b.trouble("it lacks tasks", &b.host.lacksTasks) }},
		{"no-restore", anyJob, func(b blow) { b.trouble("it cannot restore jobs", &b.host.cannotRestore) }},
		{"no-checkpoint", anyJob, func(b blow) { b.trouble("it cannot save jobs", &b.host.cannotSave) }},
		{"hang-checkpoint", func(j *fateJob) bool { return j.saves }, blow.hangCheckpoint},
		{"no-memory", isNotedWriter, blow.exhaustMemory},
		{"close-mounts", hasNode, func(b blow) { b.trouble("its node may not open the mounts", &b.host.mountsAreClosed) }},
		{"fail-proc", hasNode, func(b blow) { b.trouble("its node cannot read /proc", &b.host.procFails) }},
		{"hide-proc", hasNode, func(b blow) { b.trouble("its /proc hides the jobs", &b.host.procHides) }},
		{"cut-rack", mayNeedSwitch, blow.cutRack},
		{"restart-node", hasNode, func(b blow) { b.restartNode(b.host) }},
		{"election", anyJob, func(b blow) { b.restartNode(b.server()) }},
		{"servers-down", anyJob, func(b blow) {
			for _, h := range b.hostsOf(serverHost) {
				b.restartNode(h)
				b.lasts += between(b.rng, 0, 2*time.Second)
			}
		}},
		{"snapshot", anyJob, blow.takeSnapshots},
		{"reboot", anyJob, func(b blow) { b.until(b.host.powerOff()) }},
		{"lose-host", func(j *fateJob) bool { return j.host.kind != serverHost }, func(b blow) { b.host.powerOff() }},
		{"clone", func(j *fateJob) bool { return j.host.kind == agentHost && j.host.clone == nil }, blow.startClone},

		// The operator.
		{"break", hasHold, blow.breakAsUser},
		{"forget", anyJob, blow.forget},
		{"drain", anyJob, func(b blow) {
			name := b.host.name
			b.stopGrants(schema.Unpause{Scope: schema.ScopeHost, Name: name},
				schema.Pause{Scope: schema.ScopeHost, Name: name, By: operator}, schema.Vacate{Host: name, By: operator, KeepUnsaved: b.chance(2)})
		}},
		{"stop-slot", isInPool, func(b blow) {
			slot := schema.PoolSlots{Lock: b.job.lock, Slots: []uint32{b.rng.Uint32N(fateSlots)}}
			b.stopGrants(schema.UnpauseSlots(slot), schema.PauseSlots{PoolSlots: slot, By: operator})
		}},
		{"cap", isInPool, blow.storeCap},
		{"fair", isInPool, func(b blow) {
			b.stopGrants(schema.SetSlots{Lock: b.job.lock, By: operator}, schema.SetSlots{Lock: b.job.lock, Count: fateSlots, Fair: true, By: operator})
		}},
		{"elsewhere", isInPool, blow.useElsewhere},
		{"max-hold", isInPool, blow.limitHolds},
		{"pause-wait", anyJob, blow.pauseAndWait},
		{"stop-slot-wait", isInPool, blow.stopSlotAndWait},
		{"cancel-waiters", (*fateJob).waits, blow.cancelWaiters},
		{"extend", isReserved, blow.extend},
		{"dismiss", anyJob, blow.dismiss},
		{"unschedule", func(j *fateJob) bool { return j.request.Once > 0 }, blow.unschedule},
		{"forget-name", anyJob, blow.forgetByName},
		{"forget-silent", anyJob, blow.forgetSilent},
		{"look", anyJob, blow.look},
		{"run-again", func(j *fateJob) bool { return j.outer == nil }, blow.runAgain},
		{"freeze", anyJob, blow.freeze},
		{"replace-server", func(j *fateJob) bool { return !j.host.replaces }, blow.replaceServer},
		{"move", canMove, blow.move},

		// Sequences of the above.
		{"end-in-doubt", isWatchedProgram, blow.endInDoubt},
		{"drain-farm", canNest, blow.drainFarm},
		{"troubled-drain", func(j *fateJob) bool { return j.saves && j.holds() }, blow.troubleDrain},
	}
}

func anyJob(*fateJob) bool      { return true }
func isCommand(j *fateJob) bool { return !j.library }
func hasNode(j *fateJob) bool   { return j.host.kind != deskHost }
func hasHold(j *fateJob) bool   { return j.hold().stands() }
func hasRelay(j *fateJob) bool  { return j.work.container.exists() && j.work.container.relay.lives() }

func commandRuns(j *fateJob) bool {
	return commandLives(j) && j.work.tree.Find(jobtreetest.Command).Runs()
}

// canStartProgram is false for a sudo that only runs to pass a signal on.
func canStartProgram(j *fateJob) bool { return commandRuns(j) && j.work.sudoTold.IsZero() }

func commandLives(j *fateJob) bool {
	return j.work.tree != nil && j.work.tree.Find(jobtreetest.Command) != nil
}

func isTied(j *fateJob) bool {
	return j.library && j.holds() && j.wrapper.runs() && len(j.wrapper.ties) > 0
}

func (b blow) chance(oneIn int) bool { return b.rng.IntN(oneIn) == 0 }

// until ends the fault when its time is over.
func (b blow) until(undo func()) {
	b.after(b.lasts, func() {
		undo()
		b.updateJobs()
		b.noteContact()
	})
	b.updateJobs()
}

// raise counts the fault while it lasts, because faults of one kind may overlap.
func (b blow) raise(count *int) {
	*count++
	b.until(func() { *count-- })
}

func (b blow) trouble(what string, count *int) {
	b.note("", "%s: %s for %v", b.host, what, b.lasts)
	b.raise(count)
}

// server mostly returns the leader.
func (b blow) server() *fateHost {
	other := pickOne(b.rng, b.hostsOf(serverHost))
	if b.chance(4) {
		return other
	}
	return cmp.Or(b.leader(), other)
}

func (b blow) cutWays(from, to []*fateHost, andBack bool) {
	name := func(hosts []*fateHost) string {
		if len(hosts) > 1 {
			return "all"
		}
		return hosts[0].name
	}
	b.note("", "the way from %s to %s is cut for %v; the way back too: %v", name(from), name(to), b.lasts, andBack)
	b.until(b.cutHosts(from, to, andBack))
}

// cutAll ends at another time for each host.
func (b blow) cutAll() {
	lasts, spread := b.lasts, between(b.rng, time.Millisecond, b.term)
	for _, h := range pickOne(b.rng, [][]*fateHost{b.hosts, b.hostsOf(agentHost, deskHost), b.hostsOf(agentHost, deskHost)}) {
		b.lasts = lasts + between(b.rng, 0, spread)
		b.cutWays([]*fateHost{h}, b.hosts, true)
	}
}

// delay holds one direction of the job's latest connection back, so that messages on others overtake it.
func (b blow) delay() {
	c := b.job.lastConn
	way := [2]string{c.LocalAddr().String(), c.RemoteAddr().String()}
	if b.chance(3) {
		slices.Reverse(way[:])
	}
	b.raise(&b.job.task.delays)
	b.until(b.cut(way))
}

func (b blow) fork(traits jobtreetest.Process) {
	if traits.Barred && b.chance(2) { // as with sudo nginx
		b.lasts = forever
	}
	child := habit{endAt: time.Now().Add(b.lasts)}
	b.job.work.fork(traits, child)
	for j := b.job; traits.Barred && j.isInner() && commandLives(j.parent); j = j.parent { // an outer lockersh sees it too
		j.parent.work.fork(traits, child)
		j.parent.update()
	}
}

// cancelTwice is a user who loses patience.
func (b blow) cancelTwice() {
	b.job.terminate()
	b.after(b.lasts/4, func() {
		if b.job.wrapper.runs() {
			b.job.terminate()
		}
	})
}

// continueWork is SIGCONT for the processes of a paused job, as from a shell's fg.
func (b blow) continueWork() {
	w := &b.job.work
	for _, p := range w.processes() {
		w.tree.Signal(p, syscall.SIGCONT)
	}
	b.job.order(jobtree.Continued{})
}

// hangUp is a program that loses all its connections as at an exit, and returns within the grace time.
func (b blow) hangUp() {
	p := b.job.wrapper
	p.stealTies()
	p.hasHungUp = true
	for _, c := range p.conns {
		_ = c.Close()
	}
	b.lasts = min(b.lasts, fateGrace*5/6)
	b.until(p.stop())
}

func (b blow) restartNode(h *fateHost) {
	b.note("", "the node of %s is killed, and stays away for %v", h, b.lasts)
	h.nodeKills++
	h.killNode()
	b.until(func() {
		h.nodeKills--
		b.inBackground(h.startNode)
	})
}

// startClone starts a copy of a host and its data directory, mostly with the same network cards.
func (b blow) startClone() {
	h := b.host
	name := "clone-of-" + h.name
	h.clone = &fateHost{fates: b.fates, name: name, peerAddress: peerPort(name), hostname: h.name, cards: pickOne(b.rng, []string{h.cards, h.cards, name}), kind: agentHost, rate: 1}
	h.clone.nodeBoots = slices.Clone(h.nodeBoots)
	b.note("", "a clone of %s runs for %v, with the network cards of %s", h, b.lasts, h.clone.cards)
	h.clone.powerOn()
	b.until(func() { h.clone.powerOff() })
}

const operator = "operator"

// breakOf returns the command of lockctl, and for every fourth fence that of IPC::Locker.
func breakOf(h *holdFate, now bool) schema.Break {
	return schema.Break{Locks: h.Locks, Fence: h.Fence, By: operator, Now: now, Wary: !now && h.Fence%4 != 1}
}

// breakNow is an operator's lockctl break --now.
func (f *fates) breakNow(h *holdFate) {
	h.broken = true
	c := breakOf(h, true)
	f.inBackground(func() { f.submit(c) })
}

// forget does not make sure that the host is down.
func (b blow) forget() {
	h, leader := b.host, b.leader()
	if leader == nil {
		return
	}
	n, request := leader.node, api.ForgetRequest{Host: h.name, Boot: h.lastBoot().Short()}
	b.note("", "an operator tries to forget %s", h)
	b.inBackground(func() {
		ctx, cancel := context.WithTimeout(b.ctx, settleTime)
		defer cancel()
		_, _ = n.Forget(ctx, request, forgetter)
	})
}

// forgetter is the operator's name in the events of forget.
const forgetter = "administrator"

func (b blow) stopGrants(undo schema.Command, commands ...schema.Command) {
	b.note("", "an operator stops grants for %v: %+v", b.lasts, commands)
	b.unpauses = append(b.unpauses, undo)
	b.inBackground(func() {
		for _, c := range commands {
			b.submit(c)
		}
		_ = ctxtime.Sleep(b.ctx, b.lasts)
		b.submit(undo)
	})
}

// storeCap limits each user of a pool for a while.
func (b blow) storeCap() {
	lock := b.job.lock
	limit := schema.SetSlots{Lock: lock, Count: fateSlots, PerUser: 1 + b.rng.Uint32N(fateSlots-1), By: operator}
	b.stopGrants(schema.SetSlots{Lock: lock, By: operator}, limit)
}

// submit repeats an operator's command until a leader answers. It runs without f.mu.
func (f *fates) submit(c schema.Command) schema.Result {
	for ; f.ctx.Err() == nil; _ = ctxtime.Sleep(f.ctx, time.Second) {
		n := f.leadingNode()
		if n == nil {
			continue
		}
		result, err := n.Submit(f.ctx, c)
		if err == nil {
			return result
		}
	}
	return schema.Result{Code: schema.Refused}
}

package cluster

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/ctxtime"
	"github.com/lockerd/lockerd/internal/herd/herdtest"
)

// A fateFault states its excuses, does its harm, and checks that locks move if they should. The caller
// repairs what is left. A fault without excuses must cost no job.
type fateFault struct {
	name string
	run  func(*fates)
}

var fateFaults = []fateFault{
	{"cut", (*fates).cutHost},
	{"early-cut", (*fates).cutYoungJob},
	{"late-grant", (*fates).delayGrant},
	{"broken-link", (*fates).cutLink},
	{"election", (*fates).killLeader},
	{"servers-down", (*fates).killServers},
	{"uneven-outage", (*fates).unevenOutage},
	{"short-outage", (*fates).shortOutage},
	{"newcomer", (*fates).newcomerAfterOutage},
	{"election-while-late", (*fates).electionWhileLate},
	{"agent-restart", (*fates).restartAgent},
	{"stopped-lockersh", (*fates).stopLockersh},
	{"stopped-job", (*fates).stopJobs},
	{"killed-job", (*fates).killJobs},
	{"killed-program", (*fates).killProgram},
	{"killed-lockersh", (*fates).killLockershAlone},
	{"killed-shepherd", (*fates).killShepherdAlone},
	{"killed-both", (*fates).killBoth},
	{"cancelled-job", (*fates).cancelJob},
	{"end-during-cut", (*fates).endDuringCut},
	{"debugger", (*fates).startDebugger},
	{"hanging-engine", (*fates).hangEngine},
	{"stranded-container", (*fates).strandContainer},
	{"lasting-container", (*fates).outlastCommand},
	{"tied-child", (*fates).outliveProgram},
	{"closed-ties", (*fates).closeTiesByMistake},
	{"late-write", (*fates).delayWrite},
	{"reboot", (*fates).reboot},
	{"clone", (*fates).clone},
	{"power-switch", (*fates).powerSwitch},
	{"operator", (*fates).operator},
	{"break", (*fates).breakJobs},
	{"preemption", (*fates).preempt},
	{"pool", (*fates).preemptPool},
	{"moved-job", (*fates).moveJob},
	{"vacate", (*fates).vacate},
	{"silent-relay", (*fates).silenceRelay},
	{"late-move", (*fates).delayMove},
	{"failed-move", (*fates).failMove},
	{"killed-decoy", (*fates).killDecoys},
	{"hang-up", (*fates).returnAfterHangUp},
	{"new-pin", (*fates).pinBetweenRenewals},
	{"no-tasks", (*fates).lackTasks},
	{"no-tasks-rival", (*fates).lackTasksWithRival},
	{"once-retry", (*fates).retryOnce},
	{"end-giving-way", (*fates).endWhileGivingWay},
	{"return", (*fates).returnAfterGivingWay},
	{"killed-at-start", (*fates).killAtStart},
	{"storm", (*fates).storm},
}

// failoverBound is the longest time from a silence to the next grant: the node is lost, the failover time
// passes, and the guests of a failed job end. An election may come first.
func (f *fates) failoverBound() time.Duration { return 2*f.term + f.notice() }

// watchedHosts returns the hosts, apart from the servers, on which a node or a pidstatd reports the end of a process.
func (f *fates) watchedHosts() []*fateHost {
	return slices.DeleteFunc(f.hostsOf(agentHost, deskHost), func(h *fateHost) bool { return h.kind == deskHost && !h.hasPidstatd() })
}

// hostWith prefers a host on which a job of one of the kinds holds a lock. Without kinds, any job will do.
func (f *fates) hostWith(among []*fateHost, kinds ...*holderKind) *fateHost {
	var hosts []*fateHost
	f.locked(func() {
		for _, j := range f.jobs {
			if j.holds() && slices.Contains(among, j.host) && (kinds == nil || slices.Contains(kinds, j.holderKind)) {
				hosts = append(hosts, j.host)
			}
		}
	})
	if hosts == nil {
		hosts = among
	}
	return pickOne(f.rng, hosts)
}

// eachJob calls do, with f.mu, for the jobs of a host.
func (h *fateHost) eachJob(do func(*fateJob)) {
	h.locked(func() {
		for _, j := range h.jobs {
			if j.host == h {
				do(j)
			}
		}
	})
}

// isolate cuts a host off, in both directions or in one.
func (f *fates) isolate(h *fateHost) {
	way := f.rng.IntN(4)
	f.note("", "%s is cut off: %s", h, []string{"it can only hear", "it can only speak", "both ways", "both ways"}[way])
	for _, other := range f.hosts {
		if way != 1 {
			f.net.CutOneWay(h.name, other.name)
		}
		if way != 0 {
			f.net.CutOneWay(other.name, h.name)
		}
	}
}

// cutOff isolates a host in both directions, with the excuses for a long silence.
func (f *fates) cutOff(h *fateHost) {
	f.excuse(excuses{silent: []*fateHost{h}, switchOff: h})
	f.note("", "%s is cut off", h)
	f.net.Isolate(h.name)
}

// mayNotFailOver also covers a pin that the cluster has got, but not confirmed.
func mayNotFailOver(j *fateJob) bool { return !j.lease && !j.failover || j.work.pinAsked }

func (f *fates) cutHost() {
	h := f.hostWith(f.hosts, pickOne(f.rng, []*holderKind{failoverJob, pinnedJob, dockerJob, leasedJob, serviceJob, parentJob.guest, dividedJob.guest, parentJob}))
	if f.chance(4) {
		h, _ = f.leading()
	}
	if f.chance(4) { // a hiccup
		f.excuse(excuses{leases: true})
		f.isolate(h)
		time.Sleep(f.within(0, 3*time.Second))
		return
	}
	f.excuse(excuses{silent: []*fateHost{h}, leases: h.kind == serverHost, switchOff: h})
	f.isolate(h)
	time.Sleep(f.within(0, 2*f.term))
	if f.chance(2) {
		f.net.Isolate(h.name) // a host that can only speak may still renew its holds
		f.awaitMoves(f.failoverBound(), h, mayNotFailOver)
	}
}

// cutYoungJob cuts a holder off before its first renewals, if possible on a host whose clock is slow.
func (f *fates) cutYoungJob() {
	defer f.endTrial()
	h := slices.MinFunc(f.hostsOf(agentHost, deskHost), func(a, b *fateHost) int { return cmp.Compare(a.rate, b.rate) })
	kind := *pickOne(f.rng, []*holderKind{failoverJob, dockerJob, leasedJob, serviceJob})
	kind.endless = true
	f.startHolder(&kind, h)
	next := f.startTrial(standbyJob, pickOne(f.rng, f.hostsOf(serverHost)))
	time.Sleep(f.within(0, f.term/2))
	f.cutOff(h)
	f.awaitStart(next, f.failoverBound())
}

// delayGrant stops a waiter at one of its first system calls after its grant, and cuts it off as soon as its job
// begins. The table has counted the term from the grant, so the job must not count it from the answer.
func (f *fates) delayGrant() {
	defer f.endTrial()
	h, server := pickOne(f.rng, f.hostsOf(deskHost)), pickOne(f.rng, f.hostsOf(serverHost))
	first := f.startHolder(standbyJob, server)
	kind := *pickOne(f.rng, []*holderKind{failoverJob, leasedJob})
	kind.endless = true
	j := f.startTrial(&kind, h)
	time.Sleep(200 * time.Millisecond)
	next := f.startTrial(standbyJob, server)
	f.excuse(excuses{silent: []*fateHost{h}, switchOff: h})
	turns := 1 + f.rng.IntN(6)
	f.locked(func() {
		f.noteLocked(trialLock, "%s ends, and %s will be stopped at its system call %d", first, j, turns)
		j.wrapper.atTurn = func() {
			turns--
			if turns == 0 {
				j.stop()
			}
		}
		first.work.habits[herdtest.Command].endAt = time.Now()
		first.update()
	})
	time.Sleep(f.within(f.term/4, f.term/2))
	f.locked(func() {
		j.wrapper.atTurn = nil
		j.resume()
	})
	for waits, until := true, time.Now().Add(time.Second); waits && time.Now().Before(until); {
		time.Sleep(10 * time.Millisecond)
		f.locked(func() { waits = j.waits() })
	}
	f.cutOff(h)
	f.awaitStart(next, f.failoverBound())
}

// cutLink hides a host from the leader alone.
func (f *fates) cutLink() {
	leader, _ := f.leading()
	h := f.hostWith(f.hostsOf(agentHost, deskHost))
	f.excuse(excuses{leases: true})
	f.note("", "the link between %s and the leader %s is cut", h, leader)
	f.net.Cut(h.name, leader.name)
	time.Sleep(f.within(f.term, min(f.powerOffAfter()+f.term, f.term+time.Minute)))
}

func (f *fates) killLeader() {
	for range 1 + f.rng.IntN(3) {
		leader, _ := f.leading()
		if leader != nil {
			leader.killNode()
			time.Sleep(f.within(0, 3*time.Second))
			leader.startNode()
		}
		time.Sleep(f.within(2*time.Second, 4*time.Second))
	}
}

func (f *fates) killServers() {
	f.excuse(excuses{leases: true})
	for _, h := range f.hostsOf(serverHost) {
		h.killNode()
	}
	time.Sleep(f.within(0, 3*f.term))
	for _, h := range f.hostsOf(serverHost) {
		h.startNode()
		time.Sleep(f.within(0, 2*time.Second))
	}
}

// beginOutage cuts off all hosts with jobs, and sometimes the servers too. It returns these hosts.
func (f *fates) beginOutage(mustNotStart []*fateHost) []*fateHost {
	hosts := slices.Clone(f.jobHosts)
	if f.chance(4) {
		hosts = slices.Clone(f.hosts)
	}
	f.excuse(excuses{leases: true, mustNotStart: mustNotStart})
	f.note("", "the network fails for %v", hosts)
	for _, h := range hosts {
		f.net.Isolate(h.name)
	}
	f.rng.Shuffle(len(hosts), func(a, b int) { hosts[a], hosts[b] = hosts[b], hosts[a] })
	return hosts
}

// endOutage brings the hosts back one after the other, within span.
func (f *fates) endOutage(hosts []*fateHost, span time.Duration) {
	var times []time.Duration
	for range hosts {
		times = append(times, pickOne(f.rng, []time.Duration{0, f.within(0, span), span}))
	}
	slices.Sort(times)
	for i, start := 0, time.Now(); i < len(hosts); i++ {
		time.Sleep(times[i] - time.Since(start))
		f.note("", "%s is back", hosts[i])
		f.net.Reconnect(hosts[i].name)
	}
}

// unevenOutage has waiters return before their holders. A holder then has its whole failover time again.
func (f *fates) unevenOutage() {
	hosts := f.beginOutage(f.hosts)
	time.Sleep(f.within(f.term, 3*f.term))
	f.endOutage(hosts, f.term*7/10)
}

// shortOutage ends while the holders' time runs out. The waiters of agents then return as witnesses.
func (f *fates) shortOutage() {
	hosts := f.beginOutage(f.hosts)
	time.Sleep(f.within(f.term, f.term+time.Second))
	f.endOutage(hosts, f.term*7/10)
}

// newcomerAfterOutage starts a job that knows nothing of the outage. The holder has a few seconds to return.
func (f *fates) newcomerAfterOutage() {
	hosts := slices.Clone(f.jobHosts)
	f.excuse(excuses{leases: true})
	for _, h := range hosts {
		f.net.Isolate(h.name)
	}
	time.Sleep(f.within(2*f.term, 3*f.term))
	first := pickOne(f.rng, f.hostsOf(deskHost))
	f.note("", "%s is back, and the others follow", first)
	f.net.Reconnect(first.name)
	f.startJob(failoverJob, loneLock, first, nil, f.rng)
	time.Sleep(f.within(0, 500*time.Millisecond))
}

// electionWhileLate has a silent holder return a moment after an election. It must get time to find the leader.
func (f *fates) electionWhileLate() {
	h := f.hostWith(f.hostsOf(deskHost), failoverJob)
	f.excuse(excuses{leases: true})
	f.note("", "%s is cut off", h)
	f.net.Isolate(h.name)
	for range f.term / (100 * time.Millisecond) {
		if h.hasLateHold() {
			break
		}
		time.Sleep(100 * time.Millisecond)
	}
	time.Sleep(f.within(3500*time.Millisecond, 4500*time.Millisecond))
	leader, _ := f.leading()
	leader.killNode()
	time.Sleep(f.within(1500*time.Millisecond, 2500*time.Millisecond))
}

func (h *fateHost) hasLateHold() bool {
	var holds []*fsm.Hold
	_, leader := h.leading()
	leader.server.replica.View(func(m *fsm.Machine) { holds = m.Unrenewed() })
	return slices.ContainsFunc(holds, func(hold *fsm.Hold) bool { return hold.Process.Host == h.name && hold.Contact >= fsm.ContactLate })
}

func (f *fates) restartAgent() {
	f.hostWith(f.hostsOf(agentHost)).killNode()
	time.Sleep(f.within(0, 2*f.term))
}

// stopLockersh is Ctrl-Z for lockersh alone. Its job works on.
func (f *fates) stopLockersh() {
	h := f.hostWith(pickOne(f.rng, [][]*fateHost{f.hosts, f.hostsOf(deskHost)}), failoverJob)
	f.excuse(excuses{leases: true})
	f.note("", "each lockersh on %s is stopped", h)
	h.eachJob(func(j *fateJob) {
		if !j.library {
			j.stopWrapper()
		}
	})
	time.Sleep(f.within(f.term*3/2, 3*f.term))
	h.eachJob(func(j *fateJob) {
		if j.failover && j.paused() && !f.losses[j.fence()] && !f.hasLostParent(j) {
			f.failLocked(j.lock, "STUCK: %s is paused, although its shepherd reaches the cluster", j)
		}
	})
}

// stopJobs stops whole jobs. They cannot renew their holds, so only a node can say that they live.
func (f *fates) stopJobs() {
	h := f.hostWith(f.hosts, failoverJob)
	if h.kind == deskHost {
		f.excuse(excuses{silent: []*fateHost{h}})
	} else {
		f.excuse(excuses{leases: true})
	}
	f.note("", "all jobs on %s are stopped", h)
	h.eachJob((*fateJob).stop)
	time.Sleep(f.within(f.term*3/2, 5*f.term/2))
	if f.chance(2) {
		h.killNode()
		time.Sleep(f.within(0, f.term/2))
		h.startNode()
		time.Sleep(f.within(0, 2*f.term))
	}
}

func (f *fates) killJobs() { f.killJobsOn(f.hostWith(f.hosts)) }

// killJobsOn returns when the locks of the killed jobs have moved, or will fail over.
func (f *fates) killJobsOn(h *fateHost) {
	f.note("", "all jobs on %s are killed", h)
	h.eachJob((*fateJob).kill)
	limit, hasRight := f.notice(), (*fateJob).holds // the guests of a killed job need their grace to end
	if h.kind == deskHost {
		limit, hasRight = limit+fateGrace, func(j *fateJob) bool { return j.holds() || !j.library && !h.hasPidstatd() }
	}
	f.await(limit, func(held map[*fateJob]*fsm.Hold) complaint { return f.stuckWaiter(held, nil, hasRight) })
	f.breakNow(f.holdsWhere(func(j *fateJob, _ *fsm.Hold) bool {
		unwatched := h.kind == deskHost && j.host == h && !j.library
		return unwatched && j.gone && mayNotFailOver(j)
	}))
}

// reboot needs no operator if the host has a node.
func (f *fates) reboot() {
	h := f.hostWith(f.hosts, pinnedJob, libraryJob)
	f.excuse(excuses{leases: h.kind == serverHost, switchOff: h})
	h.powerOff()
	if f.chance(2) {
		f.awaitMoves(f.failoverBound(), h, mayNotFailOver)
	}
	time.Sleep(f.within(0, f.term))
	if h.kind == deskHost {
		f.forget(h)
		f.awaitMoves(f.failoverBound(), h, func(*fateJob) bool { return false })
	}
}

// clone starts a copy of a host, and cuts the original off. That is no reboot, so the original must keep its locks.
// A copy with the same network cards has to start while the original is in contact, as the manual says.
func (f *fates) clone() {
	h := f.hostWith(f.hostsOf(agentHost), pinnedJob, plainJob, libraryJob)
	clone := &fateHost{fates: f, name: "clone", hostname: h.name, cards: "clone", kind: agentHost, rate: 1}
	start := func() {
		f.note("", "a clone of %s starts, with the network cards of %s", h, clone.cards)
		f.locked(func() { clone.boots = len(f.kernels) })
		clone.powerOn()
		clone.startNode()
	}
	f.excuse(excuses{silent: []*fateHost{h}})
	sameCards := !f.chance(3)
	if sameCards {
		clone.cards = h.cards
		start()
		time.Sleep(f.within(3*time.Second, 5*time.Second))
	}
	f.note("", "%s is cut off", h)
	f.net.Isolate(h.name)
	if !sameCards {
		time.Sleep(f.within(0, 10*time.Second))
		start()
	}
	time.Sleep(f.within(15*time.Second, 25*time.Second))
	clone.powerOff()
	if sameCards { // no reboot and no power switch would ever end this boot, but the next faults rely on both
		h.powerOff()
		f.forget(h)
	}
}

// powerSwitch needs no operator either: the leader switches a silent host off if its locks are wanted.
func (f *fates) powerSwitch() {
	h := f.hostWith(f.hostsOf(agentHost), pinnedJob, libraryJob)
	f.excuse(excuses{silent: []*fateHost{h}, switchOff: h})
	f.note("", "%s is cut off for long", h)
	f.net.Isolate(h.name)
	f.awaitMoves(f.powerOffAfter()+f.failoverBound(), h, func(*fateJob) bool { return false })
}

// operator breaks a lock, or forgets a host that is only cut off. Jobs that can pause must still not overlap.
func (f *fates) operator() {
	h := f.hostWith(f.hostsOf(agentHost, deskHost), failoverJob)
	var broken *fateJob
	h.eachJob(func(j *fateJob) {
		if j.holds() && j.failover && !j.pins() {
			broken = j
		}
	})
	f.excuse(excuses{silent: []*fateHost{h}, broken: broken, switchOff: h})
	forgets := broken == nil || f.chance(2)
	if forgets || f.chance(2) {
		f.note("", "%s is cut off", h)
		f.net.Isolate(h.name)
	}
	if forgets {
		f.locked(func() { f.excuses.mustNotStart = []*fateHost{h} })
		h.eachJob(func(j *fateJob) { j.writtenOff = j.pins() || !j.failover })
		f.forget(h)
	} else {
		f.order(fsm.Break{Locks: []string{broken.lock}, Fence: broken.fence(), By: "operator"})
	}
	time.Sleep(f.within(0, 2*f.term))
}

// breakJobs breaks all holds while all hosts are in contact. Each job must end before its lock moves.
func (f *fates) breakJobs() {
	f.excuse(excuses{allBroken: true})
	for _, hold := range f.holdsWhere(func(j *fateJob, _ *fsm.Hold) bool { return j.holds() }) {
		f.order(fsm.Break{Locks: hold.Locks, Fence: hold.Fence, By: "operator"})
	}
}

// storm piles up faults. Any job that has agreed to it may lose its lock.
func (f *fates) storm() {
	f.excuse(excuses{silent: f.hosts})
	for range 12 {
		switch h := pickOne(f.rng, f.hosts); f.rng.IntN(8) {
		case 0, 1:
			f.isolate(h)
		case 2:
			other := pickOne(f.rng, f.hosts)
			f.note("", "%s does not reach %s", h, other)
			f.net.CutOneWay(h.name, other.name)
		case 3:
			h.killNode()
		case 4:
			f.note("", "all jobs on %s are stopped", h)
			h.eachJob((*fateJob).stop)
		case 5:
			f.note("", "the network is repaired")
			f.net.Heal()
		case 6:
			f.repair()
		case 7:
			f.note("", "each lockersh on %s is killed", h)
			h.eachJob(func(j *fateJob) {
				if !j.library && j.shepherd.lives() {
					j.cutShort = true
					killLockersh.deal(j)
				}
			})
		}
		time.Sleep(f.within(0, f.term*35/100))
	}
}

// order submits an operator's command.
func (f *fates) order(c fsm.Command) {
	f.note("", "an operator orders %T %+v", c, c)
	f.asOperator(func(ctx context.Context, n *Node) error {
		_, err := n.Submit(ctx, c)
		return err
	})
}

// breakNow is an operator who knows that the work of some holds has ended.
func (f *fates) breakNow(holds []*fsm.Hold) {
	for _, h := range holds {
		f.order(fsm.Break{Locks: h.Locks, Fence: h.Fence, By: "operator", Now: true})
	}
}

func (f *fates) forget(h *fateHost) {
	f.note("", "an operator forgets %s", h)
	f.asOperator(func(ctx context.Context, n *Node) error {
		_, err := n.Forget(ctx, api.ForgetRequest{Host: h.name, Boot: h.lastBoot().Short()}, "operator")
		return err
	})
}

// asOperator tries again after a refusal, as a person would. A host can seem to answer just after its end.
func (f *fates) asOperator(do func(context.Context, *Node) error) {
	ctx, cancel := context.WithTimeout(f.ctx, f.failoverBound())
	defer cancel()
	var err error
	for ; ctx.Err() == nil; _ = ctxtime.Sleep(ctx, 2*time.Second) {
		_, leader := f.leading()
		if leader == nil {
			continue
		}
		err = do(ctx, leader.Node)
		if err == nil {
			return
		}
	}
	f.locked(func() { f.failLocked("", "STUCK: the operator's command fails: %v", err) })
}

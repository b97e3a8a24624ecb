package simulation

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/holding/jobtree/jobtreetest"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

// A fateTask is what the attempts of one lockersh have in common.
type fateTask struct {
	contact
	asked  time.Time
	runs   []*fateJob
	ways   []*way
	delays int // how many faults hold its messages back

	waiting     context.Context // ends when lockersh gets SIGTERM
	stopWaiting context.CancelFunc
	cancelled   bool
	endWait     context.CancelCauseFunc // of its latest attempt, or nil

	lackedTasks, stoodAside bool // it has left the queue for a while
	lastLack                time.Time
}

// fateJob is one run of lockersh, or of a program with a library.
type fateJob struct {
	*holderKind
	id     string
	owner  string // in the usual form, which has the name of a user
	lock   string
	host   *fateHost
	plan   plannedJob
	parent *fateJob // it has given its ticket, or its command has started this job
	task   *fateTask
	rng    *rand.Rand
	over   chan struct{} // closed when nothing is left of the job

	wrapper  *fateProcess // lockersh, or the program
	shepherd *fateProcess // nil for a program with client.Client
	decoy    *fateProcess // nil while lockersh and the shepherd both live
	courier  *fateProcess // nil unless a release has failed
	anchors  []*fateAnchor
	work     fateWork // a program has none
	runner   fateRunner

	inner      []*innerCall
	stops      int      // how many faults have stopped all its processes
	lastConn   net.Conn // of its latest message
	fileOpened latch
	finishes   latch // a program ends its work early
	charge     charge
	wrongSince map[string]time.Time // see judgeProgress
	conduct
	nesting

	ticket         string       // for its guests
	grant          locker.Grant // zero while it waits
	granted        bool         // the table has granted its request
	skipped        bool         // the table has skipped it; judgeRefusal checks the reason when the job hears of that
	began          time.Time    // zero until its work starts
	ended          bool         // its work is over
	finished       bool         // its command has done all its work
	toldOfLoss     bool         // lockersh has said that the lock is lost
	givesWay       bool         // its runner was asked to save it
	noRun          bool         // its runner has not restored it
	reported       bool         // the end of its log has gone to the cluster
	cutShort       bool         // a fault has killed or signalled one of its processes
	signalled      bool         // a user's signal has gone to its command, or to the rest of its processes
	flushFailed    bool         // the file server has refused its writes, or has not taken them in time
	reaperKilled   bool         // a fault has killed the last of lockersh and the shepherd
	shepherdKilled bool         // so no process can go on with a release after lockersh
	releases       bool         // it has sent its release
	isCalling      bool         // its script waits for the answer to a renewal or a release
	saved, moved   bool         // by lockctl checkpoint, and by lockctl restart
	vanished       time.Time
	leftQueue      time.Time     // the table's latest event about its wait
	joinedLine     time.Time     // its latest entry into the line of a fair pool
	admitted       schema.Millis // the same, by the table's clock
	foundLost      time.Time     // when the table has accepted a node's report that the waiter is lost
	waitCause      schema.Cause  // of that event
	reportArrived  time.Time     // the table's latest record of its failure without a run
	endsAtReports  []int         // how many holds had ended at each record of its failure without a run
	gone           bool          // over is closed
}

func (j *fateJob) String() string { return j.id }

// runProgram is a program with a library. After a loss, it stops within its notice, or within the grace of its lease.
func (j *fateJob) runProgram() error {
	f := j.host.fates
	c, err := client.NewClient(client.Config{Hosts: j.host.servers(), Simulated: j.wrapper.client(j.wrapper)})
	if err != nil {
		return err
	}
	defer c.Close()
	var options []client.Option
	for _, name := range j.options {
		options = append(options, j.programOptions(j.askOptions(j.wrapper).Ticket)[name]...)
	}
	if j.has("job") {
		options = append(options, client.JobName(j.givenName()))
	}
	if j.usesDo() {
		return c.Do(f.ctx, j.locks()[0], func(_ context.Context, h *client.Hold) error { return j.workInProgram(h) }, options...)
	}
	h, err := c.Lock(f.ctx, j.locks()[0], options...)
	if err != nil {
		return err
	}
	_ = j.workInProgram(h) // Unlock reports no status
	return h.Unlock()
}

// usesDo is true only for programs with a name. All have the test's own arguments, so others would pass for repetitions.
func (j *fateJob) usesDo() bool { return j.has("program") && j.has("job") && j.plan.dice%5 < 2 }

// reportsStatus is true if the job tells the cluster how its work has ended, as far as it can.
func (j *fateJob) reportsStatus() bool {
	writesStatus := j.has("stdio") && (j.plan.dice%5 > 0 || j.request.Retry)
	return !j.library || writesStatus || j.usesDo()
}

func (j *fateJob) workInProgram(h *client.Hold) (err error) {
	f := j.host.fates
	j.wrapper.do(func() {
		j.grant = locker.Grant{Fence: h.Fence(), Slots: h.SlotsOf(j.lock), Since: j.wrapper.kernel.uptime()}
		j.begin()
	})
	if j.awaitEnd(h.Context().Done()) {
		j.wrapper.do(func() {
			f.judgeEnding(j, commandOrProgram, fmt.Sprint("is told to stop: ", context.Cause(h.Context())))
		})
		time.Sleep(between(j.rng, 0, j.terms.Grace))
		err = context.Cause(h.Context())
	}
	j.wrapper.do(func() { j.ended, j.finished, j.wrapper.child = true, err == nil, nil })
	return err
}

// forever is longer than any run of the simulation.
const forever = 1000 * time.Hour

func (j *fateJob) fence() schema.Fence { return schema.Fence(j.grant.Fence) }

// The functions below need f.mu.

// startPlanned tries again while the job's host is off, or while it has no parent.
func (f *fates) startPlanned(plan plannedJob, tries int) {
	kind, _ := newHolderKind(f.fateSettings, strings.Split(plan.options, ","))
	h := f.hosts[slices.Index(fateHostNames, plan.host)]
	needsNode := kind.has("for") || kind.has("stdio") // the model lacks the ties of --stdio
	if needsNode && h.kind == deskHost {
		h = f.hostsOf(agentHost)[0]
	}
	var parent *fateJob
	for _, p := range f.jobs {
		switch {
		case p.lock != plan.lock:
		case kind.has("ticket") && p.offersTicket():
			parent = p
		case kind.isInner() && p.works() && canStartProgram(p) && !p.saves && !p.saved && !p.moved:
			parent, h = p, p.host
		}
	}
	needsParent := kind.has("ticket") || kind.isInner()
	switch {
	case h.kernel != nil && needsParent == (parent != nil):
		f.newJob(kind, plan, h, parent).launch()
	case tries > 1:
		f.after(f.term/10, func() { f.startPlanned(plan, tries-1) })
	}
}

func (j *fateJob) offersTicket() bool {
	if j.reserves() {
		return j.holds()
	}
	return j.works() && j.ticket != "" && j.request.Guests
}

// locks lists the locks that the job asks for.
func (j *fateJob) locks() []string {
	switch first := j.line()[0]; {
	case j.has("all"), j.has("choice"):
		return []string{j.lock, j.lock + "-second"}
	case first.has("choice"):
		return first.grant.Locks
	}
	return []string{j.lock}
}

// givenName is the value of --job. Half of the names belong to a single job, and a few are those of the locks.
func (j *fateJob) givenName() string {
	if !j.has("job") {
		return j.plan.name
	}
	if j.request.Standby && j.plan.dice%5 > 0 {
		return "service"
	}
	own := fmt.Sprint("job ", j.plan.dice)
	return []string{own, own, own, own, "nightly", "nightly", "nächtlich", j.lock}[j.plan.dice/14%8]
}

func (k *holderKind) isInner() bool { return k.has("reentrant") }

func (f *fates) newJob(kind *holderKind, plan plannedJob, h *fateHost, parent *fateJob) *fateJob {
	j := &fateJob{
		holderKind: kind, id: fmt.Sprintf("%s%d@%s", plan.lock, len(f.allJobs)+1, h), plan: plan, lock: plan.lock, host: h, parent: parent,
		task: &fateTask{asked: time.Now()}, rng: rand.New(rand.NewPCG(plan.dice, 0)),
		over: make(chan struct{}), fileOpened: make(latch), finishes: make(latch), wrongSince: make(map[string]time.Time),
	}
	j.owner = fmt.Sprintf("%s_1_user%d", j.id, plan.dice/7%2)
	if kind.has("program") { // a client.Client chooses its owner itself
		j.owner = locker.DefaultUser(1)
	}
	j.inheritContact()
	j.task.waiting, j.task.stopWaiting = context.WithCancel(f.ctx)
	if kind.isInner() { // it takes a part of the outer job's slots, or another lock
		kind.terms.Guest = len(parent.grant.Slots) > 0
		kind.askedTerms.Guest = kind.terms.Guest
		if !kind.terms.Guest {
			j.lock += "-inner"
		}
		parent.work.fork(jobtreetest.Process{Stubborn: true}, habit{endAt: time.Now().Add(plan.length + f.term)})
		parent.inner = append(parent.inner, &innerCall{job: j, pid: parent.work.tree.LastPID})
		parent.setTimer()
	}
	f.note(j.lock, "%s asks with %s; its parent: %v", j, plan.options, parent)
	j.wrapper = h.kernel.spawn(j)
	j.wrapper.isFirst = kind.terms.FirstProcess
	if !kind.library || kind.beside {
		j.shepherd = h.kernel.spawn(j)
	}
	f.jobs, f.allJobs = append(f.jobs, j), append(f.allJobs, j)
	return j
}

func (j *fateJob) launch() {
	switch {
	case j.reserves():
		j.runIn(j.wrapper, j.runReserve)
	case j.has("for"):
		j.runIn(j.shepherd, j.runFor)
	case j.beside:
		j.runIn(j.shepherd, j.runBeside)
	case j.library:
		j.runIn(j.wrapper, j.runProgram)
	default:
		j.runIn(j.wrapper, j.runLockersh)
	}
}

// runIn runs the main function of one of the job's processes.
func (j *fateJob) runIn(p *fateProcess, main func() error) {
	f := j.host.fates
	f.tasks.Go(func() {
		err := main()
		p.do(func() {
			if err != nil {
				f.note(j.lock, "%s fails: %v", p.job, err)
			}
			if err != nil && p.job.began.IsZero() {
				f.judgeRefusal(p.job, err)
			}
			p.exitsWell = err == nil && p.lives() && !p.job.isDying(p)
			p.job.exit(p)
		})
	})
}

// isDying reports whether the process ends by the signal that has told it to stop. A Go program gets none.
func (j *fateJob) isDying(p *fateProcess) bool { return p == j.wrapper && j.beside && !j.finished }

func (j *fateJob) begin() {
	j.began = time.Now()
	j.host.note(j.lock, "%s begins, fence %d, slots %v %s", j, j.grant.Fence, j.grant.Slots, j.work.shape)
	j.host.judgeBeginning(j)
	j.task.runs = append(j.task.runs, j)
	j.host.judgeWork(j)
}

// update is called after each change of the job's processes.
func (j *fateJob) update() {
	if j.gone {
		return
	}
	if !j.library {
		j.settleStandIn()
		j.settle()
	}
	if j.library && j.wrapper.dead && j.wrapper.child == nil {
		j.endBeside()
	}
	j.host.judgeWork(j)
	j.closeAnchors()
	if !j.wrapper.lives() && !j.shepherd.lives() && !j.hasWorkLeft() {
		j.vanish()
	}
}

func (f *fates) updateJobs() {
	for _, j := range f.jobs {
		j.update()
	}
}

func (j *fateJob) endedBefore(t time.Time) bool { return j.gone && j.vanished.Before(t) }

func (j *fateJob) hasWorkLeft() bool {
	if j.library {
		return j.wrapper.child != nil
	}
	return j.work.remains() || j.work.writes.pending
}

// vanish forgets a job of which nothing runs any more.
func (j *fateJob) vanish() {
	if j.gone {
		return
	}
	j.ended, j.gone, j.vanished, j.work.writes.pending = true, true, time.Now(), false
	close(j.over)
	j.work.discard()
	j.closeAnchors()
	// Loops over the old list may be under way.
	j.host.jobs = slices.DeleteFunc(slices.Clone(j.host.jobs), func(other *fateJob) bool { return other == j })
}

func (j *fateJob) waits() bool { return j.wrapper.lives() && j.began.IsZero() }

// holds reports whether the job has begun, and has work left. That work may be paused.
func (j *fateJob) holds() bool { return !j.began.IsZero() && !j.ended }

// works reports whether some of the job's work runs now. The child of a program works until it ends.
func (j *fateJob) works() bool {
	switch {
	case !j.holds(), j.reserves():
		return false
	case j.library:
		return j.wrapper.runs() || j.wrapper.child != nil
	}
	return j.work.runsInPart()
}

// paused reports whether some of the job's work is stopped.
func (j *fateJob) paused() bool { return j.holds() && j.work.standsInPart() }

// kill is SIGKILL for all processes of the job, as from a service manager. The relay of its containers is spared.
func (j *fateJob) kill() {
	j.cutShort, j.reaperKilled = true, j.reaperKilled || j.reaper() != nil
	j.work.killAll()
	j.wrapper.child = nil
	for _, p := range []*fateProcess{j.wrapper, j.shepherd, j.decoy} {
		p.exit()
	}
	j.wrapper.closeTies()
	j.update()
}

// killProcess is SIGKILL for one process. It accepts one that has ended.
func (j *fateJob) killProcess(p *fateProcess) {
	if !p.lives() {
		return
	}
	shepherdTakesOver := j.wrapper.lives() && j.shepherd.lives() && (p == j.shepherd || j.work.takeoverState != nil)
	j.cutShort, j.reaperKilled = true, p != j.decoy && !shepherdTakesOver
	j.signalled = j.signalled || p == j.decoy
	j.shepherdKilled = j.shepherdKilled || p == j.shepherd
	keepsPause := p == j.shepherd && p.stands() && j.work.tree != nil && j.work.tree.Rules.Held // in spite of a new deadline
	j.cutShortInPause = j.cutShortInPause || keepsPause
	j.exit(p)
}

// terminate is SIGTERM for lockersh.
func (j *fateJob) terminate() {
	j.cutShort, j.signalled, j.task.cancelled = true, true, true
	j.task.stopWaiting()
	if k := j.work.handle; k != nil {
		offer[os.Signal](k.signals, syscall.SIGTERM)
		k.hasLingered = false
		if j.isSavedAtTerm() {
			return
		}
		j.order(jobtree.Order{Cancel: syscall.SIGTERM, Signal: syscall.SIGTERM})
	}
}

// endWith lets all work end by itself. The command has this status, unless it was told to end.
func (j *fateJob) endWith(status int) {
	j.finishes.set()
	for pid, h := range j.work.habits {
		if !j.work.commandOnlyWaits() || pid != jobtreetest.Command {
			h.endAt = time.Now()
		}
		if !h.told && h.status == 0 {
			h.status = status
		}
	}
	if c := j.work.container; c != nil {
		c.endAt, c.paused = time.Now(), c.paused && c.relay.lives()
	}
	j.update()
}

// stop is SIGSTOP for all processes of the job. The shepherd continues first, because the manual allows an overlap otherwise.
func (j *fateJob) stop() (resume func()) {
	resumeWrapper, resumeShepherd := j.wrapper.stop(), j.shepherd.stop()
	j.stops++
	j.work.stopAll()
	return func() {
		j.stops--
		resumeWrapper()
		resumeShepherd()
		j.update()
	}
}

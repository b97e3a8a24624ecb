package cluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/ctxtime"
)

// holderKind says how a job asks for its lock, and what it does with it.
type holderKind struct {
	name            string
	failover, lease bool
	limited         bool        // it has a time limit of two terms
	library         bool        // its work is one process, which the hold names
	beside          bool        // that process leaves the hold to lockersh, instead of client.Client; it runs only on hosts with a node
	endless         bool        // it works until it is ended
	shape           shape       // of its command; by default, each job draws one of commonShapes
	slots, take     uint32      // of a pool
	guest           *holderKind // of the jobs that it starts with its ticket
	filer           *fateFiler  // nil without --files

	priority    int32
	preemptible bool
	saves       bool // it has --checkpoint

	brief                 bool // it works for a moment
	exec, waitAll, newest bool // it has these options
	once, retries         bool // it has --once, with fateWindow, and --once-retry
	timeout               time.Duration
	ownTerm               time.Duration // if it is not 0, it replaces the failover time of the seed
	connectTries          int
}

const fateSlots = 2

var (
	failoverJob = &holderKind{name: "failover", failover: true}
	limitedJob  = &holderKind{name: "limited", failover: true, limited: true}
	plainJob    = &holderKind{name: "plain"}
	pinnedJob   = &holderKind{name: "pinned", failover: true, shape: sudoShape}
	dockerJob   = &holderKind{name: "docker", failover: true, shape: dockerShape}
	waitAllJob  = &holderKind{name: "waitall", failover: true, waitAll: true, shape: daemonShape}
	leasedJob   = &holderKind{name: "leased", lease: true}
	libraryJob  = &holderKind{name: "library", library: true}
	serviceJob  = &holderKind{name: "service", library: true, lease: true}
	parentJob   = &holderKind{name: "parent", failover: true, guest: &holderKind{name: "guest", failover: true}}
	dividedJob  = &holderKind{
		name: "divided", failover: true, slots: fateSlots, take: fateSlots, guest: &holderKind{name: "part", failover: true, take: 1},
	}
)

// fateUsers has the locks, and the users of each. A user starts one job after the other, on any host.
var fateUsers = []struct {
	lock  string
	kinds []*holderKind
}{
	{"a", []*holderKind{failoverJob, failoverJob, failoverJob}},
	{"b", []*holderKind{failoverJob, waitAllJob}},
	{"c", []*holderKind{failoverJob, limitedJob}},
	{loneLock, []*holderKind{failoverJob}},
	{"sudo", []*holderKind{pinnedJob, pinnedJob, plainJob}},
	{"docker", []*holderKind{dockerJob, dockerJob}},
	{"lease", []*holderKind{leasedJob, leasedJob}},
	{"service", []*holderKind{serviceJob, serviceJob}},
	{"program", []*holderKind{libraryJob, libraryJob, libraryJob}},
	{"script", []*holderKind{execJob, execAllJob, stdioJob}},
	{"ssh", []*holderKind{parentJob, parentJob}},
	{"gpu", []*holderKind{dividedJob, dividedJob}},
}

const (
	// loneLock usually has no waiter.
	loneLock = "lone"
	// trialLock has only the jobs that a fault starts: see endTrial.
	trialLock = "trial"
)

// fateJob is one run of lockersh, or of a program with a library.
type fateJob struct {
	*holderKind
	id     string
	lock   string
	host   *fateHost
	parent *fateJob
	task   *fateTask
	rng    *rand.Rand
	over   chan struct{} // closed when nothing is left of the job

	wrapper  *fateProcess // lockersh, or the program
	shepherd *fateProcess // nil for a program with client.Client
	decoy    *fateProcess // nil while lockersh and the shepherd both live
	anchors  []*fateAnchor
	work     fateWork // a program has none

	ticket     string       // for its guests
	grant      client.Grant // zero while it waits
	granted    time.Time    // when the table has last granted its request
	began      time.Time    // zero until its work starts
	ended      bool         // its work is over
	finished   bool         // its command has done all its work
	toldOfLoss bool         // lockersh has said that the lock is lost
	givesWay   bool         // its runner was asked to save it
	noRun      bool         // its runner has not restored it
	reported   bool         // the end of its log has gone to the cluster
	cutShort   bool         // a fault has killed or signalled one of its processes
	writtenOff bool         // the manual says that it may work beside the next job
	gone       bool         // over is closed
}

func (j *fateJob) String() string { return j.id }

func (f *fates) startUsers() {
	for _, users := range fateUsers {
		for _, kind := range users.kinds {
			rng := rand.New(rand.NewPCG(f.rng.Uint64(), 0))
			hosts := f.jobHosts
			if kind.beside {
				hosts = f.hostsOf(agentHost)
			}
			f.tasks.Go(func() {
				for ; f.ctx.Err() == nil; _ = ctxtime.Sleep(f.ctx, between(rng, 0, f.term/5)) {
					f.startJob(kind, users.lock, pickOne(rng, hosts), nil, rng).await()
				}
			})
		}
	}
}

// startJob returns nil if the host cannot start a job now.
func (f *fates) startJob(kind *holderKind, lock string, h *fateHost, parent *fateJob, rng *rand.Rand) (j *fateJob) {
	f.locked(func() {
		if h.mayStartJobs() {
			j = f.newJob(kind, lock, h, parent, rng)
			j.launch()
		}
	})
	return j
}

// startTrial starts a job for a fault.
func (f *fates) startTrial(kind *holderKind, h *fateHost) (j *fateJob) {
	f.locked(func() {
		j = f.newJob(kind, trialLock, h, nil, f.rng)
		j.launch()
	})
	return j
}

// startHolder is startTrial for a job that must get the lock.
func (f *fates) startHolder(kind *holderKind, h *fateHost) *fateJob {
	j := f.startTrial(kind, h)
	f.awaitJobs(settleTime, fmt.Sprintf("%s does not begin", j), j.holds)
	return j
}

// endTrial leaves trialLock free for the next fault.
func (f *fates) endTrial() {
	f.repair()
	f.locked(func() {
		for _, j := range f.jobs {
			if j.lock == trialLock {
				j.kill()
			}
		}
	})
	for { // a waiter that was killed may get the lock after a break
		time.Sleep(time.Second)
		left := f.holdsWhere(func(j *fateJob, _ *fsm.Hold) bool { return j.lock == trialLock })
		if len(left) == 0 {
			return
		}
		f.breakNow(left)
	}
}

// await accepts a nil job.
func (j *fateJob) await() {
	if j != nil {
		select {
		case <-j.over:
		case <-j.host.ctx.Done():
		}
	}
}

// runProgram is a program with a library. After a loss, it stops within its notice, or within the grace of its lease.
func (j *fateJob) runProgram() error {
	f := j.host.fates
	c, err := client.NewClient(client.Config{Hosts: j.host.servers(), Simulated: j.wrapper.client(j.wrapper)})
	if err != nil {
		return err
	}
	defer c.Close()
	var options []client.Option
	stopping := between(j.rng, 0, 15*time.Second)
	if j.lease {
		options, stopping = append(options, client.Lease(f.term)), between(j.rng, 0, f.term/10)
	}
	h, err := c.Lock(f.ctx, j.lock, options...)
	if err != nil {
		return err
	}
	j.wrapper.awaitTurn()
	f.locked(func() {
		j.grant.Fence = h.Fence()
		j.begin()
	})
	select {
	case <-h.Context().Done():
		j.wrapper.awaitTurn()
		f.locked(func() { f.judgeEnding(j, fmt.Sprint("is told to stop: ", context.Cause(h.Context()))) })
		time.Sleep(stopping)
	case <-time.After(j.length()):
	case <-f.ctx.Done():
	}
	j.wrapper.awaitTurn()
	f.locked(func() { j.ended = true })
	return h.Unlock()
}

// forever is longer than any run of the simulation.
const forever = 1000 * time.Hour

// length draws how long the job works.
func (j *fateJob) length() time.Duration {
	switch {
	case j.endless:
		return forever
	case j.brief:
		return between(j.rng, time.Millisecond, 100*time.Millisecond)
	}
	return between(j.rng, j.host.longest/12, j.host.longest)
}

func (j *fateJob) fence() fsm.Fence { return fsm.Fence(j.grant.Fence) }

// The functions below need f.mu.

func (h *fateHost) mayStartJobs() bool {
	return h.kernel != nil && !slices.Contains(h.excuses.mustNotStart, h) && h.ctx.Err() == nil
}

func (f *fates) newJob(kind *holderKind, lock string, h *fateHost, parent *fateJob, rng *rand.Rand) *fateJob {
	f.started++
	j := &fateJob{
		holderKind: kind, id: fmt.Sprintf("%s%d@%s", kind.name, f.started, h), lock: lock, host: h, parent: parent, task: new(fateTask),
		rng: rand.New(rand.NewPCG(rng.Uint64(), 0)), over: make(chan struct{}),
	}
	j.wrapper = h.kernel.spawn(j)
	if !kind.library || kind.beside {
		j.shepherd = h.kernel.spawn(j)
	}
	f.jobs = append(f.jobs, j)
	return j
}

func (j *fateJob) launch() {
	switch {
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
		p.awaitTurn()
		f.locked(func() {
			if err != nil {
				f.noteLocked(j.lock, "%s fails: %v", j, err)
			}
			p.job.exit(p)
		})
	})
}

func (j *fateJob) begin() {
	j.began = time.Now()
	j.host.noteLocked(j.lock, "%s begins, fence %d, slots %v %s", j, j.grant.Fence, j.grant.Slots, j.work.shape)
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
		j.settle()
	}
	j.closeAnchors()
	if !j.wrapper.lives() && !j.shepherd.lives() && !j.hasWorkLeft() {
		j.vanish()
	}
}

func (j *fateJob) hasWorkLeft() bool {
	if j.library {
		return j.wrapper.child != nil
	}
	return j.work.remains()
}

// vanish forgets a job of which nothing runs any more.
func (j *fateJob) vanish() {
	if j.gone {
		return
	}
	j.ended, j.gone = true, true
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
	case !j.holds():
		return false
	case j.library:
		return j.wrapper.runs() || j.wrapper.child != nil
	}
	return j.work.runsInPart()
}

// paused reports whether some of the job's work is stopped.
func (j *fateJob) paused() bool { return j.holds() && j.work.standsInPart() }

// endsBySilence reports whether the job has agreed that its lock may move while it is silent.
func (j *fateJob) endsBySilence() bool { return j.lease || j.failover && !j.work.deadline.Pinned }

// kill is SIGKILL for all processes of the job, as from a service manager. The relay of its containers is spared.
func (j *fateJob) kill() {
	j.cutShort = true
	j.work.killAll()
	j.wrapper.child = nil
	for _, p := range []*fateProcess{j.wrapper, j.shepherd, j.decoy} {
		p.exit()
	}
	j.wrapper.closeTies()
	j.update()
}

// stop is SIGSTOP for all processes of the job.
func (j *fateJob) stop() {
	j.wrapper.stop()
	if j.shepherd != nil {
		j.shepherd.stop()
	}
	j.work.stopAll()
	if j.library && j.lease { // when it continues, it works until it has read its clock
		j.writtenOff = true
	}
}

// resume is SIGCONT for all processes of the job. The shepherd comes first, because the manual allows an overlap otherwise.
func (j *fateJob) resume() {
	j.wrapper.resume()
	if c := j.work.container; c != nil {
		c.relay.resume()
	}
	if j.shepherd != nil {
		j.endStandIn()
		j.shepherd.resume()
		j.update()
		j.work.continueAll()
	}
	j.update()
	j.host.judgeWork(j)
}

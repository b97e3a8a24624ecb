package cluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/clienthost"
	"github.com/lockerd/lockerd/internal/ctxtime"
	"github.com/lockerd/lockerd/internal/holdtime"
)

// holderKind says how a job asks for its lock.
type holderKind struct {
	name    string
	times   holdtime.Terms
	pins    bool        // its work cannot be paused, as below sudo
	library bool        // it uses client.Client, and not lockersh
	take    uint32      // slots
	guest   *holderKind // of the jobs that it starts with its ticket

	priority int32
	minRun   time.Duration // not 0 if it is preemptible
}

const fateSlots = 2

var (
	withFailover = holdtime.Terms{Failover: fateTerm}

	failoverJob = &holderKind{name: "failover", times: withFailover}
	pinnedJob   = &holderKind{name: "pinned", times: withFailover, pins: true}
	leasedJob   = &holderKind{name: "leased", times: holdtime.Terms{Lease: fateTerm}}
	libraryJob  = &holderKind{name: "library", library: true}
	parentJob   = &holderKind{name: "parent", times: withFailover, guest: &holderKind{name: "guest", times: withFailover}}
	dividedJob  = &holderKind{name: "divided", times: withFailover, take: fateSlots, guest: &holderKind{name: "part", times: withFailover, take: 1}}
)

// fateUsers has the locks, and the users of each. A user starts one job after the other, on any host.
var fateUsers = []struct {
	lock  string
	kinds []*holderKind
}{
	{"a", []*holderKind{failoverJob, failoverJob, failoverJob}},
	{"b", []*holderKind{failoverJob, failoverJob}},
	{"c", []*holderKind{failoverJob, failoverJob}},
	{loneLock, []*holderKind{failoverJob}},
	{"sudo", []*holderKind{pinnedJob, pinnedJob}},
	{"lease", []*holderKind{leasedJob, leasedJob}},
	{"program", []*holderKind{libraryJob, libraryJob, libraryJob}},
	{"ssh", []*holderKind{parentJob, parentJob}},
	{"gpu", []*holderKind{dividedJob, dividedJob}},
}

// loneLock usually has no waiter.
const loneLock = "lone"

// fateJob is one run of lockersh, or of a program with a library.
type fateJob struct {
	*holderKind
	id     string
	lock   string
	host   *fateHost
	parent *fateJob
	rng    *rand.Rand

	wrapper *fateProcess  // runs the client
	holder  *fateProcess  // the shepherd, which stands for the work too; a program is its own
	over    chan struct{} // closed when the job has ended or died

	ticket     string        // for its guests
	grant      client.Grant  // zero while it waits
	deadline   time.Duration // on the clock of its host: see job.Job.Extend
	pinAsked   time.Duration // when it first sent a pin
	pinned     bool          // the cluster has confirmed the pin
	ended      bool          // its work is over
	writtenOff bool          // an operator has said that it is dead, and answers for that
	endStandIn func()
}

func (j *fateJob) String() string { return j.id }

func (f *fates) startUsers() {
	for _, users := range fateUsers {
		for _, kind := range users.kinds {
			rng := rand.New(rand.NewPCG(f.rng.Uint64(), 0))
			f.tasks.Go(func() {
				for ; f.ctx.Err() == nil; _ = ctxtime.Sleep(f.ctx, time.Duration(rng.IntN(2000))*time.Millisecond) {
					j := f.startJob(kind, users.lock, pickOne(rng, f.jobHosts), nil, rng)
					j.await()
				}
			})
		}
	}
}

// startJob returns nil if the host cannot start a job now.
func (f *fates) startJob(kind *holderKind, lock string, h *fateHost, parent *fateJob, rng *rand.Rand) *fateJob {
	f.mu.Lock()
	defer f.mu.Unlock()
	if h.kernel == nil || slices.Contains(f.excuses.mustNotStart, h) || f.ctx.Err() != nil {
		return nil
	}
	j := &fateJob{
		holderKind: kind, id: fmt.Sprintf("%s%d@%s", kind.name, len(f.jobs), h), lock: lock, host: h, parent: parent,
		rng: rand.New(rand.NewPCG(rng.Uint64(), 0)), wrapper: h.kernel.spawn(), over: make(chan struct{}),
	}
	f.jobs = append(f.jobs, j)
	run := j.runProgram
	j.holder = j.wrapper
	if !kind.library {
		j.holder, run = h.kernel.spawn(), j.runLockersh
	}
	f.tasks.Go(func() {
		err := run()
		f.locked(func() {
			f.noteLocked(lock, "%s exits: %v", j, err)
			j.kill()
		})
	})
	return j
}

// await accepts a nil job.
func (j *fateJob) await() {
	if j != nil {
		<-j.over
	}
}

// lockershOptions returns the options of the client in one of the job's processes.
func (j *fateJob) lockershOptions(p *fateProcess) client.Options {
	o := clienthost.Options(p.client(j.holder)).(client.Options)
	o.Hosts, o.Locks, o.User = j.host.servers(), []string{j.lock}, j.id
	o.Autounlock, o.HoldLimit, o.Notice, o.Record = true, client.NoLimit, 20*time.Second, j.parent == nil
	o.Lease, o.Failover, o.Guests, o.Take = j.times.Lease, j.times.Failover, j.guest != nil, j.take
	o.Hooks.Renewed = func(until time.Duration) { j.extend(until - j.times.Term()) }
	o.Priority, o.PreemptAfter = j.priority, j.minRun
	o.Hooks.Pinned = j.reportPin
	return o
}

func (j *fateJob) runLockersh() error {
	f, o := j.host.fates, j.lockershOptions(j.wrapper)
	if j.parent != nil {
		o.Ticket = j.parent.ticket
	} else if j.take > 0 {
		o.Slots = fateSlots
	}
	l, err := client.Acquire(f.ctx, o)
	if err != nil {
		return err
	}
	defer l.Close()
	j.begin(l.Grant())
	j.extend(l.Grant().Since)
	j.ticket = l.Ticket()
	j.startGuests()
	lost := make(chan error, 1)
	losses := l.Lost()
	go func() {
		if loss, ok := <-losses; ok {
			lost <- fmt.Errorf("%v", loss)
		}
	}()
	j.work(lost)
	return l.Unlock(context.Background())
}

func (j *fateJob) startGuests() {
	f := j.host.fates
	for i := 0; j.guest != nil && i <= int(j.take); i++ {
		f.startJob(j.guest, j.lock, pickOne(j.rng, f.jobHosts), j, j.rng)
	}
}

func (j *fateJob) runProgram() error {
	made, err := clienthost.NewClient(j.wrapper.client(j.holder), j.host.servers())
	if err != nil {
		return err
	}
	c := made.(*client.Client)
	defer c.Close()
	h, err := c.Lock(j.host.ctx, j.lock)
	if err != nil {
		return err
	}
	j.begin(client.Grant{Fence: h.Fence()})
	lost := make(chan error, 1)
	context.AfterFunc(h.Context(), func() { lost <- context.Cause(h.Context()) })
	j.work(lost)
	return h.Unlock()
}

// work returns when the work is done, or has ended after a loss. A paused job makes no progress.
func (j *fateJob) work(lost <-chan error) {
	f := j.host.fates
	for left := 5 + j.rng.IntN(60); left > 0 && f.ctx.Err() == nil; {
		select {
		case cause := <-lost:
			j.wrapper.awaitTurn()
			f.locked(func() { f.judgeLoss(j, cause) })
			if !j.library {
				time.Sleep(j.endingTime(cause))
			}
			left = 0
		case <-time.After(time.Second):
			j.holder.awaitTurn()
			f.locked(func() {
				if j.works() && j.holderKind != residentJob && j.minRun == 0 {
					left--
				}
			})
		}
	}
	f.locked(func() { j.ended = true })
	j.wrapper.awaitTurn()
}

func (j *fateJob) begin(g client.Grant) {
	j.wrapper.awaitTurn()
	f := j.host.fates
	f.locked(func() {
		j.grant = g
		f.noteLocked(j.lock, "%s begins, fence %d, slots %v", j, g.Fence, g.Slots)
		f.judgeWork(j)
	})
}

// extend is the shepherd's deadline after a renewal that was sent at the given time.
func (j *fateJob) extend(renewed time.Duration) {
	f := j.host.fates
	f.locked(func() {
		j.deadline = max(j.deadline, j.times.Deadline(renewed))
		j.pinned = j.pinned || j.pinAsked != 0 && renewed >= j.pinAsked
		f.judgeWork(j)
	})
}

func (j *fateJob) reportPin() bool {
	j.host.locked(func() {
		if j.pins && j.pinAsked == 0 {
			j.pinAsked = j.holder.kernel.uptime()
		}
	})
	return j.pins
}

// The methods below need f.mu.

func (j *fateJob) alive() bool { return !j.holder.dead }

func (j *fateJob) waits() bool { return j.alive() && j.grant.Fence == 0 }

func (j *fateJob) holds() bool { return j.alive() && j.grant.Fence != 0 && !j.ended }

// works reports whether the job's work runs now. The work of a pinned job ignores the deadline, once the pin is confirmed.
func (j *fateJob) works() bool {
	return j.holds() && j.holder.stopped == nil && (j.pinned || j.times.Term() == 0 || j.holder.kernel.uptime() < j.deadline)
}

// endsBySilence reports whether the job has agreed that its lock may move while it is silent.
func (j *fateJob) endsBySilence() bool { return j.times.Term() > 0 && !j.pinned }

// die ends the job together with its kernel.
func (j *fateJob) die() {
	if j.alive() {
		close(j.over)
	}
	j.ended = true
	j.stopStandIn()
	for _, p := range []*fateProcess{j.wrapper, j.holder} {
		p.stop()
		p.dead = true
	}
}

// kill is SIGKILL for all processes of the job.
func (j *fateJob) kill() {
	if j.alive() {
		j.die()
		j.wrapper.exit()
		j.holder.exit()
	}
}

// stopWrapper is SIGSTOP for lockersh alone. The shepherd then stands in for it.
func (j *fateJob) stopWrapper() {
	j.wrapper.stop()
	if j.times.Failover == 0 || !j.holds() || j.endStandIn != nil {
		return
	}
	f, o, grant := j.host.fates, j.lockershOptions(j.holder), j.grant
	o.Guests, o.Take = false, 0
	ctx, cancel := context.WithCancel(f.ctx)
	j.endStandIn = cancel
	f.tasks.Go(func() {
		_ = ctxtime.Sleep(ctx, 500*time.Millisecond) // the shepherd has to notice the stop
		_ = client.StandIn(ctx, o, grant)
	})
}

func (j *fateJob) stopStandIn() {
	if j.endStandIn != nil {
		j.endStandIn()
		j.endStandIn = nil
	}
}

// stop is SIGSTOP for all processes of the job.
func (j *fateJob) stop() {
	j.wrapper.stop()
	j.holder.stop()
}

func (j *fateJob) resume() {
	j.stopStandIn()
	j.wrapper.resume()
	j.holder.resume()
	j.host.judgeWork(j)
}

package simulation

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/tie"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/test/pipenet"
	"github.com/lockerd/lockerd/transport"
)

// fates is one run of the simulation.
type fates struct {
	t     *testing.T
	net   *pipenet.Net
	peers []cluster.Server
	fateSettings
	epoch time.Time
	ctx   context.Context // ends when the checks are over
	tasks sync.WaitGroup
	hosts []*fateHost
	ticks int          // of the judge
	lags  atomic.Int64 // since the last tick

	callers sync.Map // the access.Caller of each client's address

	mu      sync.Mutex             // guards the fields below, and all that changes in hosts, processes and jobs
	kernels map[string]*fateKernel // by boot, with the past ones
	jobs    []*fateJob             // those that are not over
	allJobs []*fateJob
	ties    map[string]*fateTie // by the client's address
	cuts    map[[2]string]int   // how many faults cut the way from one host or address to another
	traps   map[string]*trap    // by lock
	ahead   int                 // how many parts of the plan are not over

	soleTies []*tie.Manager                // for endHosts
	unpauses []schema.Command              // for all grant stops so far
	freezes  []*fateFreeze                 // all orders so far
	newcomer atomic.Pointer[gossip.Member] // the server that replaces another one
	replaces bool                          // the replacement of a server has begun
	upgraded bool                          // the nodes that start now know the latest format
	closing  bool                          // all faults are over, and the jobs finish their work early

	judged              uint64    // the index of the last log entry that the judge has seen
	proposed, committed time.Time // that entry
	lastTerm            uint64    // of the latest leader
	holds               map[schema.Fence]*holdFate
	story               []storyLine
	failure             *fateFailure    // the first one
	reached             map[string]bool // goals and excuses
	struck              int             // the number of faults
	idleFaults          []plannedFault  // they have found no victim
	lasted              time.Duration

	looks, looksInContact int // how often the judge has looked at the progress of a job
	siteHistory
	operatorHistory
	monitor
}

type fateFailure struct{ verdict, text, lock, events string }

// longestPlan keeps a step that waits for ever from hanging the whole search.
const longestPlan = 4 * time.Hour

func runPlan(t *testing.T, plan fatePlan) (f *fates) {
	defer fixOrder(t, plan.seed)()
	nodetest.Bubble(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(context.Background())
		f = &fates{
			t: t, net: pipenet.New(), fateSettings: plan.fateSettings, epoch: time.Now(), ctx: ctx,
			kernels: map[string]*fateKernel{}, ties: map[string]*fateTie{}, cuts: map[[2]string]int{}, traps: map[string]*trap{},
			holds: map[schema.Fence]*holdFate{}, reached: map[string]bool{}, upgraded: plan.upgradeAt == 0,
			monitor: newMonitor(), operatorHistory: newOperatorHistory(),
		}
		f.net.UserTimeout = transport.ClientSilence
		f.startHosts()
		defer f.endHosts()
		defer cancel()
		time.Sleep(3 * time.Second)
		if n := f.leadingNode(); n != nil { // a story is easier to repeat with the same first leader
			_, _ = n.Transfer(ctx, fateHostNames[0])
		}
		time.Sleep(3 * time.Second)
		f.locked(func() { f.begin(plan) })
		f.tasks.Go(f.runMonitor)
		f.watchUntil(func() bool {
			if time.Since(f.epoch) > longestPlan {
				f.fail("", "STUCK: %d steps of the plan do not end, beside the jobs %v", f.ahead, f.jobs)
			}
			return f.ahead == 0
		})
		if !f.hasFailed() {
			f.close()
			time.Sleep(askTime)
			f.monitorResults()
		}
		f.lasted = time.Since(f.epoch)
	})
	return f
}

// locked runs g while it holds f.mu. g must not wait.
func (f *fates) locked(g func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	g()
}

func (f *fates) hasFailed() (failed bool) {
	f.locked(func() { failed = f.failure != nil })
	return failed
}

// tick is the time between two looks of the judge.
const tick = 200 * time.Millisecond

// watchUntil also returns after a failure. The function done runs with f.mu.
func (f *fates) watchUntil(done func() bool) {
	for over := false; !over; {
		time.Sleep(tick)
		f.lags.Store(0)
		f.collectGarbage()
		f.locked(func() {
			f.noteContact()
			for _, j := range f.jobs {
				f.judgeWork(j)
				f.judgeProgress(j)
				if f.closing && j.holds() && time.Since(j.began) > time.Second && !j.outlastsInspection() {
					j.endWith(0)
				}
			}
			over = f.failure != nil || done()
		})
	}
}

// The functions below need f.mu.

func (f *fates) begin(plan fatePlan) {
	f.epoch = time.Now()
	chains := make(map[string][]plannedFault)
	for _, fault := range plan.faults {
		chains[fault.lock] = append(chains[fault.lock], fault)
	}
	for _, chain := range chains {
		f.setTrap(chain, nil)
	}
	if !f.upgraded {
		f.after(f.upgradeAt, f.upgrade)
	}
	for i, j := range plan.jobs {
		f.after(j.at+time.Duration(i+1)*time.Microsecond, func() { f.startPlanned(j, 20) })
	}
}

// inBackground runs a part of the plan without f.mu.
func (f *fates) inBackground(g func()) {
	f.ahead++
	f.tasks.Go(func() {
		g()
		f.locked(func() { f.ahead-- })
	})
}

// after runs a part of the plan later, with f.mu.
func (f *fates) after(d time.Duration, g func()) {
	f.inBackground(func() {
		err := ctxtime.Sleep(f.ctx, d)
		if err == nil {
			f.locked(g)
		}
	})
}

// A trap is a fault that waits for its moment.
type trap struct {
	plannedFault
	rest   []plannedFault
	passes int // of its moment
}

// setTrap prepares the first fault of a chain. If its moment does not come, the fault strikes anyway.
func (f *fates) setTrap(chain []plannedFault, lastVictim *fateJob) {
	if len(chain) == 0 {
		return
	}
	t, patience := &trap{plannedFault: chain[0], rest: chain[1:]}, f.term
	if t.moment == anyTime {
		patience = 0
	}
	arm := func() {
		f.traps[t.lock] = t
		f.after(patience, func() { f.springSoon(t, lastVictim, 5) })
	}
	if t.gap == 0 {
		arm()
	} else {
		f.after(t.gap, arm)
	}
}

// springSoon waits a little for a job that the fault fits.
func (f *fates) springSoon(t *trap, lastVictim *fateJob, tries int) {
	switch victim := f.chooseVictim(t, lastVictim); {
	case f.traps[t.lock] != t:
	case victim == nil && tries > 1:
		f.after(f.term/10, func() { f.springSoon(t, lastVictim, tries-1) })
	default:
		f.spring(t, victim)
	}
}

// chooseVictim prefers the victim of the previous fault, and then a holder. It may return nil.
func (f *fates) chooseVictim(t *trap, last *fateJob) (victim *fateJob) {
	rng, best := rand.New(rand.NewPCG(t.dice, 1)), -1
	for _, j := range f.jobs {
		if j.plan.lock != t.lock || !faultNamed(t.name).fits(j) {
			continue
		}
		score := rng.IntN(10)
		if j == last {
			score += 3
		}
		if !j.began.IsZero() {
			score += 8
		}
		if score > best {
			victim, best = j, score
		}
	}
	return victim
}

// pass reports that the job is at a moment, which may have several names.
func (j *fateJob) pass(names ...string) {
	f := j.host.fates
	t := f.traps[j.plan.lock]
	if t == nil || j.gone || f.ctx.Err() != nil || !slices.Contains(names, t.moment) {
		return
	}
	t.passes++
	if t.passes >= t.nth && faultNamed(t.name).fits(j) {
		f.note(j.lock, "%s is at: %s", j, strings.Join(names, " "))
		f.spring(t, j)
	}
}

func (f *fates) spring(t *trap, victim *fateJob) {
	delete(f.traps, t.lock)
	if victim == nil {
		f.idleFaults = append(f.idleFaults, t.plannedFault)
	} else {
		f.struck++
		f.reached["fault "+t.name] = true
		f.note(victim.lock, "FAULT: %s hits %s, for %v", t.name, victim, t.lasts)
		faultNamed(t.name).strike(blow{f, victim, victim.host, rand.New(rand.NewPCG(t.dice, 0)), t.lasts})
		victim.update()
		f.noteContact()
	}
	f.setTrap(t.rest, victim)
}

type storyLine struct {
	lock string // empty if the line concerns all locks
	text string
}

func (f *fates) note(lock, format string, args ...any) {
	f.story = append(f.story, storyLine{lock, fmt.Sprintf("%8.3f  ", time.Since(f.epoch).Seconds()) + fmt.Sprintf(format, args...)})
}

// fail keeps the first failure of a run, with the latest events that concern the lock. The text begins with a verdict.
func (f *fates) fail(lock, format string, args ...any) {
	if f.failure != nil || f.ctx.Err() != nil {
		return
	}
	f.note(lock, format, args...)
	var lines []string
	for _, line := range f.story {
		if line.lock == "" || line.lock == lock {
			lines = append(lines, line.text)
		}
	}
	verdict, text, _ := strings.Cut(fmt.Sprintf(format, args...), ": ")
	f.failure = &fateFailure{verdict, text, lock, strings.Join(lines[max(0, len(lines)-80):], "\n")}
}

package cluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/testenv"
	"github.com/lockerd/lockerd/transport"
	"github.com/lockerd/lockerd/transport/pipenet"
)

// The simulation of fates tries the rule that a lock moves only on evidence. Real servers, agents and clients
// run in virtual time, and so do the rules and the driver of lockersh: packages holder, herd and keep. The kernels,
// the network, the container engines, the relay, the runner and package job are models.
//
//	fates_hosts_test.go       hosts with their clocks, nodes and pidstatds
//	fates_kernel_test.go      the processes that run a client, and their connections
//	fates_jobs_test.go        the kinds of holders, and the programs with a library
//	fates_lockersh_test.go    lockersh and its shepherd
//	fates_attempts_test.go    the attempts of a lockersh, for package keep
//	fates_driver_test.go      processes, containers and anchors, for package keep
//	fates_beside_test.go      the holders of --exec and --stdio
//	fates_work_test.go        the processes of a command, below package herd
//	fates_containers_test.go  containers and their relay, and the faults of both
//	fates_faults_test.go      the faults of hosts and networks, each with the losses that it excuses
//	fates_kills_test.go       the faults that hit one process of a job
//	fates_ties_test.go        the ties and children of programs, and their faults
//	fates_yield_test.go       jobs that give way or move, and the faults that ask them to
//	fates_writes_test.go      a job whose write arrives late at its file server
//	fates_again_test.go       jobs that need several attempts, and the faults that cause them
//	fates_doubts_test.go      the faults in which a living job looks dead, or cannot see its work
//	fates_judge_test.go       the checks: no two jobs, no job killed without an excuse, no stuck lock

const faultsPerSeed = 4

// fateSettings are the options of one seed.
type fateSettings struct {
	term    time.Duration // the failover time, and the lease
	grace   time.Duration // --grace, from which the notice follows
	longest time.Duration // the work of the longest job
	pidstat bool          // the leader asks the pidstatds
}

// The failover time of lockctl init, and the default of --grace.
const (
	shippedTerm  = 5 * time.Minute
	shippedGrace = 10 * time.Second
)

// drawSettings makes long terms rare, because the cost of a seed grows with its term. The seeds take the terms
// in turn, so that the cost of a run is steady. The quick tier has only short ones.
func drawSettings(seed uint64, rng *rand.Rand) fateSettings {
	term := 10 * time.Second
	switch {
	case seed%16 == 13:
		term = shippedTerm
	case seed%10 == 0:
		term = time.Minute
	case seed%5 == 3:
		term = 20 * time.Second
	}
	return fateSettings{
		term:    term,
		grace:   pickOne(rng, []time.Duration{time.Second, shippedGrace, shippedGrace, 25 * time.Second}),
		longest: term * pickOne(rng, []time.Duration{2, 6, 6, 20}),
		pidstat: rng.IntN(3) > 0,
	}
}

func (s fateSettings) String() string {
	return fmt.Sprintf("failover %v, grace %v, jobs of up to %v, pidstat %v", s.term, s.grace, s.longest, s.pidstat)
}

// fates is one run of the simulation.
type fates struct {
	*sim
	fateSettings
	seed  uint64
	rng   *rand.Rand // for the faults
	epoch time.Time
	ctx   context.Context // ends when the checks are over
	tasks sync.WaitGroup

	hosts    []*fateHost
	jobHosts []*fateHost

	mu      sync.Mutex             // guards the fields below, and all that changes in hosts, processes and jobs
	kernels map[string]*fateKernel // by boot, with the past ones
	jobs    []*fateJob             // those that are not over
	started int                    // the number of jobs so far
	ties    map[string]*fateTie    // by the client's address
	judged  uint64                 // the index of the last log entry that the judge has seen
	losses  map[fsm.Fence]bool     // the holds that the table has ended, or told to end
	fault   string                 // the name of the latest one
	excuses excuses
	story   []storyLine
	failed  bool
}

// TestSimulatedFates runs a few faults for each seed. Every few seeds have all kinds of faults together.
// LOCKERD_SIM_SEEDS=n runs n seeds, and LOCKERD_SIM_SEED=n names the first one. LOCKERD_SIM_FAULT=name
// uses only that fault. A seed does not fix the order of goroutines, so a rare failure may need -count.
func TestSimulatedFates(t *testing.T) {
	client.FQDN()                                   // may ask a name server, which must not happen in virtual time
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // the goroutines mostly wake each other
	defer debug.SetGCPercent(debug.SetGCPercent(400))
	first, count := uint64(1), uint64(len(fateFaults)+faultsPerSeed-1)/faultsPerSeed
	switch {
	case testenv.Thorough():
		count *= 4
	case testenv.Race: // a seed takes ten times as long
		count = 1
	}
	if n := seedSetting(t, "LOCKERD_SIM_SEED"); n > 0 {
		first, count = n, 1
	}
	if n := seedSetting(t, "LOCKERD_SIM_SEEDS"); n > 0 {
		count = n
	}
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			bubble(t, func(t *testing.T) { runFates(t, seed, faultsOf(t, seed)) })
		})
	}
}

func seedSetting(t *testing.T, name string) uint64 {
	text := os.Getenv(name)
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil && text != "" {
		t.Fatalf("%s: %v", name, err)
	}
	return n
}

// faultsOf deals the faults to the seeds like cards, from one shuffled deck after the other.
func faultsOf(t *testing.T, seed uint64) (list []fateFault) {
	deck := fateFaults
	if name := os.Getenv("LOCKERD_SIM_FAULT"); name != "" {
		deck = slices.DeleteFunc(slices.Clone(deck), func(f fateFault) bool { return f.name != name })
		if len(deck) == 0 {
			t.Fatalf("LOCKERD_SIM_FAULT: there is no fault %q", name)
		}
	}
	size := uint64(len(deck))
	for card := (seed - 1) * faultsPerSeed; card < seed*faultsPerSeed; card++ {
		order := rand.New(rand.NewPCG(card/size, 0)).Perm(len(deck))
		list = append(list, deck[order[card%size]])
	}
	return list
}

func runFates(t *testing.T, seed uint64, faults []fateFault) {
	ctx, cancel := context.WithCancel(context.Background())
	f := &fates{sim: &sim{t: t, net: pipenet.New()}, seed: seed, rng: rand.New(rand.NewPCG(seed, 0)), epoch: time.Now(), ctx: ctx}
	f.fateSettings, f.fault = drawSettings(seed, f.rng), "none"
	if f.term == shippedTerm {
		faults = faults[:1]
	}
	f.kernels, f.ties, f.losses = make(map[string]*fateKernel), make(map[string]*fateTie), make(map[fsm.Fence]bool)
	f.net.UserTimeout = transport.ClientSilence
	f.startHosts()
	defer func() {
		cancel()
		f.endHosts()
	}()
	f.awaitCalm()
	f.startUsers()
	for _, fault := range faults {
		f.awaitCalm()
		f.locked(func() {
			f.judgePins()
			f.fault, f.excuses = fault.name, excuses{}
		})
		time.Sleep(f.within(0, max(3*time.Second, f.term/4)))
		f.note("", "FAULT: %s", fault.name)
		fault.run(f)
		f.repair()
	}
	f.awaitCalm()
}

// within returns a random time.
func (f *fates) within(least, most time.Duration) time.Duration { return between(f.rng, least, most) }

func between(rng *rand.Rand, least, most time.Duration) time.Duration {
	return least + time.Duration(rng.Int64N(int64(most-least))).Truncate(time.Millisecond)
}

func (f *fates) chance(oneIn int) bool { return f.rng.IntN(oneIn) == 0 }

func pickOne[T any](rng *rand.Rand, list []T) T { return list[rng.IntN(len(list))] }

// locked runs g while it holds f.mu. g must not wait.
func (f *fates) locked(g func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	g()
}

type storyLine struct {
	lock string // empty if the line concerns all locks
	text string
}

func (f *fates) note(lock, format string, args ...any) {
	f.locked(func() { f.noteLocked(lock, format, args...) })
}

func (f *fates) noteLocked(lock, format string, args ...any) {
	f.story = append(f.story, storyLine{lock, fmt.Sprintf("%8.3f  ", time.Since(f.epoch).Seconds()) + fmt.Sprintf(format, args...)})
}

// failLocked reports the first failure of a run, with the latest events that concern the lock.
func (f *fates) failLocked(lock, format string, args ...any) {
	if f.failed || f.ctx.Err() != nil {
		return
	}
	f.failed = true
	f.noteLocked(lock, format, args...)
	var lines []string
	for _, line := range f.story {
		if line.lock == "" || line.lock == lock {
			lines = append(lines, line.text)
		}
	}
	story := strings.Join(lines[max(0, len(lines)-30):], "\n")
	f.t.Errorf("LOCKERD_SIM_SEED=%d, fault %s: %s\n%v\n%s", f.seed, f.fault, fmt.Sprintf(format, args...), f.fateSettings, story)
}

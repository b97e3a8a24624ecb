package cluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/testenv"
	"github.com/lockerd/lockerd/transport"
	"github.com/lockerd/lockerd/transport/pipenet"
)

// The simulation of fates tries the rule that a lock moves only on evidence. Real servers, agents and
// clients run in virtual time. Only the kernels, the network, and lockersh's handling of processes are models.
//
//	fates_hosts_test.go   hosts with their clocks, nodes and processes
//	fates_jobs_test.go    the kinds of holders
//	fates_faults_test.go  the faults, each with the losses that it excuses
//	fates_ties_test.go    the ties and children of programs, and the fault that kills a program
//	fates_yield_test.go   jobs that give way, and the faults that ask them to
//	fates_judge_test.go   the checks: no two jobs, no job killed without an excuse, no stuck lock

const (
	fateTerm      = 10 * time.Second // the failover time, and the lease
	faultsPerSeed = 4
)

// fates is one run of the simulation.
type fates struct {
	*sim
	seed  uint64
	rng   *rand.Rand // for the faults
	epoch time.Time
	ctx   context.Context // ends when the checks are over
	tasks sync.WaitGroup

	hosts    []*fateHost
	jobHosts []*fateHost

	mu      sync.Mutex // guards the fields below, and all that changes in hosts, processes and jobs
	jobs    []*fateJob
	ties    map[string]*fateTie // by the client's address
	excuses excuses
	story   []storyLine
	failed  bool
}

// TestSimulatedFates runs a few faults for each seed. Every few seeds have all kinds of faults together.
// LOCKERD_SIM_SEEDS=n runs the seeds 1 to n, and LOCKERD_SIM_SEED=n only that one. LOCKERD_SIM_FAULT=name
// uses only that fault. A seed does not fix the order of goroutines, so a rare failure may need -count.
func TestSimulatedFates(t *testing.T) {
	client.FQDN()                                   // may ask a name server, which must not happen in virtual time
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // the goroutines mostly wake each other
	first, last := uint64(1), uint64(len(fateFaults)+faultsPerSeed-1)/faultsPerSeed
	if testenv.Thorough() {
		last *= 12
	}
	if n := seedSetting(t, "LOCKERD_SIM_SEEDS"); n > 0 {
		last = n
	}
	if n := seedSetting(t, "LOCKERD_SIM_SEED"); n > 0 {
		first, last = n, n
	}
	for seed := first; seed <= last; seed++ {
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
	f.ties = make(map[string]*fateTie)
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
		if t.Failed() {
			return
		}
		f.excuse(excuses{})
		time.Sleep(f.within(0, 3*time.Second))
		f.note("", "FAULT: %s", fault.name)
		fault.run(f)
		f.repair()
	}
	f.awaitCalm()
}

// within returns a random time.
func (f *fates) within(least, most time.Duration) time.Duration {
	return least + time.Duration(f.rng.Int64N(int64(most-least))).Truncate(time.Millisecond)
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
	f.t.Errorf("LOCKERD_SIM_SEED=%d: %s\n%s", f.seed, fmt.Sprintf(format, args...), strings.Join(lines[max(0, len(lines)-30):], "\n"))
}

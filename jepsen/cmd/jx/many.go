package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/jepsen/internal/gen"
	"github.com/lockerd/lockerd/jepsen/internal/nemesis"
	"github.com/lockerd/lockerd/jepsen/internal/run"
	"github.com/lockerd/lockerd/jepsen/internal/workload"
)

// job is one planned run: a workload under a set of faults.
type job struct {
	workload string
	nemesis  []string
	least    time.Duration // the run takes this long even with a shorter --time
	open     bool          // the run has open access even with --keys
	seed     uint64        // 0 means --seed plus the job's index
}

// selection lists the runs for continuous integration. Together they cover most kinds of faults,
// and the workloads that find the most bugs.
var selection = []job{
	{workload: "failover", nemesis: []string{"hostcut", "hostpower"}, least: 18 * time.Second},
	{workload: "mutex", nemesis: []string{"isolate", "partition", "oneway", "flap"}},
	// Nodes without keys must work too, and access has no effect on what a disk keeps.
	{workload: "mutex", nemesis: []string{"power", "powerall", "stall", "ioerror"}, open: true},
	{workload: "freeze", nemesis: []string{"kill", "transfer"}},
	{workload: "fenced", nemesis: []string{"pause"}},
	{workload: "autounlock", nemesis: []string{"pauselead", "clientcut"}},
	{workload: "faraway", nemesis: []string{"mute"}},
	{workload: "tokens", nemesis: []string{"kill", "isolate"}},
	{workload: "anyof", nemesis: []string{"restart", "loss", "reorder"}},
	{workload: "timeout", nemesis: []string{"clockjump", "clockrate", "strobe", "killall"}},
	{workload: "once", nemesis: []string{"kill", "isolate"}},
	{workload: "pools", nemesis: []string{"kill", "isolate"}},
	{workload: "jobs", nemesis: []string{"killall", "isolate"}},
}

// sets lists the sets of faults under which the command "jx all" runs each workload.
var sets = [][]string{
	nil,
	{"partition", "isolate", "ring"},
	{"oneway", "reset", "clientcut", "flap"},
	{"loss", "slow", "delay", "reorder"},
	{"kill", "killall"},
	{"pause", "pauselead", "pauseall"},
	{"restart", "rolling", "transfer"},
	{"member", "replace", "autoscale"},
	{"power", "powerall"},
	{"stall", "full", "slowdisk", "ioerror"},
	{"clockjump", "clockrate", "slowlead", "strobe"},
	{"partition", "kill", "power", "pause", "clockjump"},
	{"mute"},
	{"hostcut", "hostcutall", "hostpower"},
	{"linkcut", "stallall"},
}

// maxJobs is how many runs may go on at the same time.
const maxJobs = 16

func (o *options) jobsFlag(fs *pflag.FlagSet, byDefault int) {
	fs.IntVar(&o.jobs, "jobs", byDefault, "do this `many` runs at the same time; a run mostly waits")
}

func cmdCI(ctx context.Context, args []string, out io.Writer) (int, error) {
	fs := newFlags("ci", "[OPTION]...", out)
	o := defaults()
	o.Time, o.Rhythm, o.Snapshots, o.Race = 7*time.Second, gen.Brisk, true, true
	o.flags(fs)
	fs.Lookup("seed").Usage = "seed of the schedule; 0 derives it from the commit"
	o.jobsFlag(fs, 2)
	if err := parse(fs, args, 0, 0); err != nil {
		return exitPass, err
	}
	if o.Seed == 0 {
		// The seed is made from the commit. So each commit is tested with another schedule, and
		// the same commit always with the same one.
		h := fnv.New32a()
		fmt.Fprint(h, commit(ctx))
		o.Seed = uint64(h.Sum32())
	}
	if err := o.validate(selection); err != nil {
		return exitUsage, err
	}
	fmt.Fprintf(out, "seed %d, commit %s\n", o.Seed, commit(ctx))
	return o.many(ctx, out, selection, true)
}

// briefRun is the length below which jx all uses gen.Brisk. The default rhythm would fit too few
// faults into such a run.
const briefRun = 30 * time.Second

func cmdAll(ctx context.Context, args []string, out io.Writer) (int, error) {
	fs := newFlags("all", "[OPTION]...", out)
	o := defaults()
	o.flags(fs)
	budget := fs.Duration("budget", 0, "start no more runs after this `long`; 0 for no limit")
	skip := fs.Int("skip", 0, "skip this `many` runs at the start; with the same --seed, this resumes an earlier jx all")
	part := fs.String("part", "1/1", "do only part `I/N` of the runs; other machines can do the rest with the same seed")
	only := fs.StringSlice("workload", nil, "only these workloads, separated by commas")
	with := fs.StringSlice("nemesis", nil, "only runs that have one of these faults, separated by commas")
	keepGoing := fs.Bool("keep-going", false, "continue after a run that did not pass")
	o.jobsFlag(fs, 1)
	if err := parse(fs, args, 0, 0); err != nil {
		return exitPass, err
	}
	jobs, err := combinations(*only, *with)
	if err != nil {
		return exitUsage, usageError{err}
	}
	if o.Seed == 0 {
		o.Seed = rand.Uint64N(1 << 32)
	}
	if o.Time < briefRun {
		o.Rhythm = gen.Brisk
	}
	var i, of int
	if n, err := fmt.Sscanf(*part, "%d/%d", &i, &of); n != 2 || err != nil || i < 1 || i > of {
		return exitUsage, usageError{fmt.Errorf("--part %s: want I/N with I from 1 to N, such as 2/3", *part)}
	}
	rand.New(rand.NewPCG(o.Seed, 0)).Shuffle(len(jobs), func(i, j int) { jobs[i], jobs[j] = jobs[j], jobs[i] })
	if len(jobs) == 0 {
		return exitUsage, usageError{fmt.Errorf("no run has any of the faults %v: try jx run", *with)}
	}
	if *skip < 0 || *skip > len(jobs) {
		return exitUsage, usageError{fmt.Errorf("--skip %d: it can be 0 to %d", *skip, len(jobs))}
	}
	var mine []job
	for n, j := range jobs {
		if j.seed = o.Seed + uint64(n); n >= *skip && n%of == i-1 {
			mine = append(mine, j)
		}
	}
	if err := o.validate(mine); err != nil {
		return exitUsage, err
	}
	fmt.Fprintf(out, "seed %d, commit %s, %d runs\n", o.Seed, commit(ctx), len(mine))
	if *budget > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, *budget)
		defer cancel()
	}
	return o.many(ctx, out, mine, !*keepGoing)
}

// combinations returns a job for each workload under each set of faults that it can run with. It
// keeps only the named workloads, and only the sets with one of the named faults. An empty list of
// names keeps all.
func combinations(workloads, faults []string) ([]job, error) {
	for _, k := range faults {
		if !nemesis.Known(k) {
			return nil, fmt.Errorf("no fault %q", k)
		}
	}
	for _, name := range workloads {
		if _, ok := workload.Named(name); !ok {
			return nil, fmt.Errorf("no workload %q", name)
		}
	}
	var jobs []job
	for _, w := range workload.All {
		for _, set := range sets {
			if selects(workloads, w.Name) && selects(faults, set...) && canRun(w, set) {
				jobs = append(jobs, job{workload: w.Name, nemesis: set})
			}
		}
	}
	return jobs, nil
}

// selects says whether filter is empty or has one of the names.
func selects(filter []string, names ...string) bool {
	return len(filter) == 0 || slices.ContainsFunc(names, func(n string) bool { return slices.Contains(filter, n) })
}

// canRun says whether a workload can run under all of the faults.
func canRun(w workload.Workload, faults []string) bool {
	return !slices.ContainsFunc(faults, func(k string) bool { return !run.Suits(w, k) })
}

func cmdSoak(ctx context.Context, args []string, out io.Writer) (int, error) {
	fs := newFlags("soak", "[OPTION]...", out)
	o := defaults()
	o.Time, o.Nodes = 2*time.Minute, 5
	o.flags(fs)
	total := fs.Duration("total", time.Hour, "how `long` all runs take together; --time is the length of each run")
	keep := fs.Bool("keep", false, "keep the histories and logs of runs that passed, not only their figures")
	keepGoing := fs.Bool("keep-going", false, "continue after a run that did not pass")
	if err := parse(fs, args, 0, 0); err != nil {
		return exitPass, err
	}
	if o.Seed == 0 {
		o.Seed = rand.Uint64N(1 << 32)
	}
	if err := o.validate([]job{{workload: "mutex"}}); err != nil {
		return exitUsage, err
	}
	rng := rand.New(rand.NewPCG(o.Seed, 0))
	var jobs []job
	for range int(*total/(o.Time+10*time.Second)) + 1 {
		w := workload.All[rng.IntN(len(workload.All))]
		jobs = append(jobs, job{workload: w.Name, nemesis: run.UsualFaults(w.Name)})
	}
	if err := o.validate(jobs); err != nil {
		return exitUsage, err
	}
	fmt.Fprintf(out, "seed %d, commit %s\n", o.Seed, commit(ctx))
	ctx, cancel := context.WithTimeout(ctx, *total)
	defer cancel()
	o.spare = !*keep
	return o.many(ctx, out, jobs, !*keepGoing)
}

// validate finds mistakes in the configuration of all runs, before the first one starts.
func (o *options) validate(jobs []job) error {
	// 0 counts as 1. It is also the value in jx soak, which has no --jobs.
	if o.jobs < 0 || o.jobs > maxJobs {
		return usageError{fmt.Errorf("--jobs %d: it can be 1 to %d", o.jobs, maxJobs)}
	}
	c := o.Config
	for _, j := range jobs {
		c.Workload, c.Nemesis, c.Clocks = j.workload, j.nemesis, true
		if err := c.Validate(); err != nil {
			return usageError{err}
		}
	}
	return nil
}

// many runs the jobs, o.jobs at a time, each with its own seed, and prints the totals. It starts no
// run after ctx has ended. If stop is set, it also starts no run once a run has not passed.
func (o *options) many(ctx context.Context, out io.Writer, jobs []job, stop bool) (int, error) {
	m := &manyRuns{out: out, spare: o.spare}
	programs, err := o.programs(ctx, jobs)
	if err != nil {
		return exitHarness, err
	}
	free := make(chan struct{}, max(1, o.jobs))
	var all sync.WaitGroup
	for i, j := range jobs {
		free <- struct{}{}
		if ctx.Err() != nil || m.shouldStop(stop) {
			break
		}
		next := *o
		clock := j.needsClock()
		next.Workload, next.Nemesis, next.Seed = j.workload, j.nemesis, cmp.Or(j.seed, o.Seed+uint64(i))
		next.Binary, next.Clocks, next.Race = programs[clock], clock, o.Race && !clock
		next.Keys, next.Time = j.hasKeys(o.Config), max(o.Time, j.least)
		// The deadline of ctx must not interrupt a run that has started.
		if err := next.prepare(context.WithoutCancel(ctx)); err != nil {
			m.ended(exitHarness, err)
			break
		}
		all.Go(func() {
			m.run(next.Config, o.jobs > 1)
			<-free
		})
	}
	all.Wait()
	switch {
	case errors.Is(ctx.Err(), context.Canceled):
		return exitHarness, errInterrupted
	case m.worst == exitHarness:
		return exitHarness, m.err
	case m.sum.Runs == 0:
		fmt.Fprintf(out, "none of %d runs was started: undecided\n", len(jobs))
		return exitUndecided, nil
	}
	says := map[int]string{exitPass: "all passed", exitUndecided: "undecided", exitFail: "FAILED"}[m.worst]
	fmt.Fprintf(out, "%d planned; %v; faults %v: %s\n", len(jobs), m.sum, m.sum.Faults, says)
	return m.worst, nil
}

func (j job) hasKeys(c run.Config) bool { return c.Keys && !j.open }

func (j job) needsClock() bool { return slices.ContainsFunc(j.nemesis, nemesis.NeedsClock) }

// programs builds the servers for all runs in advance, so that no build disturbs a run. It returns
// the paths of lockerd with an adjustable clock (key true) and without one (key false), each only
// if a job needs it. It also builds lockctl and lockersh if a run needs them.
func (o *options) programs(ctx context.Context, jobs []job) (map[bool]string, error) {
	programs := map[bool]string{}
	for _, j := range jobs {
		if err := o.findLockersh(ctx, j.workload); err != nil {
			return nil, err
		}
		if j.hasKeys(o.Config) {
			if err := o.buildLockctl(ctx); err != nil {
				return nil, err
			}
		}
		clock := j.needsClock()
		if programs[clock] != "" {
			continue
		}
		next := *o
		next.Nemesis = j.nemesis
		// A server with an adjustable clock gets no race detector, because that build would take
		// minutes.
		next.Race = o.Race && !clock
		if next.Binary == "" {
			var err error
			if next.Binary, err = next.build(ctx); err != nil {
				return nil, err
			}
		}
		programs[clock] = next.Binary
	}
	return programs, nil
}

// manyRuns collects the results of several runs.
type manyRuns struct {
	spare bool // delete the histories and logs of runs that passed

	mu    sync.Mutex
	out   io.Writer
	sum   run.Summary
	worst int
	err   error // the first error of the harness itself
}

// run does one run. If together is true, other runs go on at the same time, so the output of this
// run is printed in one piece.
func (m *manyRuns) run(c run.Config, together bool) {
	out := m.out
	var said bytes.Buffer
	if together {
		out = &said
	}
	code, err := runOne(c, out)
	m.mu.Lock()
	_, _ = said.WriteTo(m.out)
	m.mu.Unlock()
	if err == nil && code != exitHarness {
		err = m.count(c, code)
	}
	if err != nil {
		code = exitHarness
	}
	m.ended(code, err)
}

// count adds the figures of a run to the total.
func (m *manyRuns) count(c run.Config, code int) error {
	s, err := run.LoadSummary(c.Store)
	if err != nil {
		return err
	}
	m.mu.Lock()
	m.sum.Add(s)
	m.mu.Unlock()
	if code == exitPass && m.spare {
		return run.Spare(c.Store)
	}
	return nil
}

// ended records how a run ended. From worst to best, the results are: an error of the harness,
// a failure, undecided, a pass.
func (m *manyRuns) ended(code int, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	rank := []int{exitPass, exitUndecided, exitFail, exitHarness}
	if slices.Index(rank, code) > slices.Index(rank, m.worst) {
		m.worst = code
	}
	if m.err == nil {
		m.err = err
	}
}

// shouldStop says whether to start no more runs.
func (m *manyRuns) shouldStop(stop bool) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.worst == exitHarness || stop && m.worst != exitPass
}

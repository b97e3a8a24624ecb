package systest

import (
	"cmp"
	"errors"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testjob"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// jobsEnv selects the cases of TestOneJobAtATime and TestWhatHappensToMyJob: "all", or the seed of a
// sample. The default seed is the commit.
const jobsEnv = "SYSTEST_JOBS"

const (
	jobLock = "job"
	// jobWatch is how long a job works before its end, and how long its workers go on afterwards. It
	// is longer than lockersh needs to take a process for a daemon.
	jobWatch = 3500 * time.Millisecond
	// jobFree limits the time from the end of the last worker to the start of the next job.
	jobFree = 10 * time.Second
	// jobsAtOnce is the number of cases that run at the same time. They mostly wait.
	jobsAtOnce = 12
)

// A jobSetup says how a job's host reaches the cluster.
type jobSetup struct {
	name  string
	agent bool // an agent runs on the host
	named bool // IPCLOCKER_HOST names the server
}

var jobSetups = []jobSetup{
	{name: "local-node", agent: true},
	{name: "servers-named", agent: true, named: true},
	{name: "no-node", named: true},
}

// A jobEnd is something that happens to a job while it works.
type jobEnd struct {
	name    string
	options []string
	steps   []jobStep

	harmless bool // the job must go on, and end with status 0
	evicts   bool // lockersh must end the workers
	anchor   bool // only the anchor keeps the lock, so the case needs a node, and workers that inherit it
}

type jobStep func(*testing.T, *jobScene)

var jobEnds = []jobEnd{
	{name: "term", steps: []jobStep{termJob}},
	{name: "term-twice", steps: []jobStep{termJob, termJobAgain}},
	{name: "kill-command", steps: []jobStep{killJob(testjob.Command)}},
	{name: "kill-lockersh", steps: []jobStep{killJob(testjob.Lockersh)}},
	{name: "kill-shepherd", steps: []jobStep{killJob(testjob.Shepherd)}},
	{name: "kill-group", steps: []jobStep{killJob(testjob.Group)}},
	{name: "kill-both", steps: []jobStep{killLockershAndShepherd}, anchor: true},
	{name: "break", options: []string{"--grace", "3"}, steps: []jobStep{breakJob}, evicts: true},
	{name: "limit", options: []string{"--grace", "3", "--hold", "8"}, evicts: true},
	{name: "restart", steps: []jobStep{restartJobNode}, harmless: true},
	{name: "restart-then-kill", steps: []jobStep{restartJobNode, killJob(testjob.Lockersh)}},
	{name: "kill-then-restart", steps: []jobStep{killJob(testjob.Lockersh), restartJobNode}},
}

func termJob(t *testing.T, s *jobScene) { must(t, s.first.Signal(syscall.SIGTERM, testjob.Lockersh)) }

func termJobAgain(_ *testing.T, s *jobScene) {
	time.Sleep(300 * time.Millisecond)
	_ = s.first.Signal(syscall.SIGTERM, testjob.Lockersh) // lockersh may have left the lock to the shepherd
}

func killJob(target testjob.Target) jobStep {
	return func(t *testing.T, s *jobScene) { must(t, s.first.Signal(syscall.SIGKILL, target)) }
}

// killLockershAndShepherd stops the shepherd first, so that it cannot react to the death of lockersh.
func killLockershAndShepherd(t *testing.T, s *jobScene) {
	must(t, s.first.Signal(syscall.SIGSTOP, testjob.Shepherd))
	must(t, s.first.Signal(syscall.SIGKILL, testjob.Lockersh, testjob.Shepherd))
}

func breakJob(t *testing.T, s *jobScene) {
	c := exec.CommandContext(limited(t, time.Minute), lockctl, "--admin", s.server.Admin(), "break", jobLock)
	must(t, s.server.Machine.Run(c))
	if _, alive := s.first.Workers(); alive > 0 {
		t.Errorf("lockctl break has returned while %d workers exist", alive)
	}
}

func restartJobNode(t *testing.T, s *jobScene) { stopAndStart(t, s.node) }

func stopAndStart(t *testing.T, n *farm.Node) {
	_, err := n.Terminate(t.Context())
	must(t, err)
	must(t, n.Start())
	must(t, n.AwaitReady(limited(t, time.Minute)))
}

type jobCase struct {
	shape testjob.Shape
	end   jobEnd
	setup jobSetup
}

func (c jobCase) name() string { return c.shape.Name + "_" + c.end.name + "_" + c.setup.name }

// However a job is built, however it ends, and however its host reaches the cluster: the next job
// starts when the last worker has ended, and not before. Package testjob has the judge.
func TestOneJobAtATime(t *testing.T) {
	// A sample has each end, and each shape in each set-up.
	runJobCases(t, allJobCases(),
		func(a, b jobCase) bool { return a.end.name == b.end.name },
		func(a, b jobCase) bool { return a.shape.Name == b.shape.Name && a.setup == b.setup })
}

type subtest interface {
	name() string
	run(*testing.T)
}

func needJobPrograms(t *testing.T) {
	if err := testjob.CheckPrograms(); err != nil && os.Getenv("LOCKERD_REQUIRE_INTERPRETERS") == "" {
		t.Skip(err)
	}
}

// runJobCases runs the cases that jobsEnv selects. For kinds, see sampleJobCases.
func runJobCases[C subtest](t *testing.T, cases []C, kinds ...func(a, b C) bool) {
	needJobPrograms(t)
	if seed := os.Getenv(jobsEnv); seed != "all" && os.Getenv(insideEnv) == "" {
		commit, _ := exec.Command("git", "log", "-1", "--format=format:%h").Output()
		seed = cmp.Or(seed, string(commit), "1")
		t.Logf("%s=%s repeats this sample", jobsEnv, seed)
		cases = sampleJobCases(cases, seed, kinds)
	}
	// t.Parallel would run only as many cases as there are processors.
	var all sync.WaitGroup
	running := make(chan struct{}, jobsAtOnce)
	for _, c := range cases {
		running <- struct{}{}
		all.Go(func() {
			defer func() { <-running }()
			t.Run(c.name(), c.run)
		})
	}
	all.Wait()
}

func allJobCases() (all []jobCase) {
	for _, shape := range testjob.Shapes {
		for _, end := range jobEnds {
			for _, setup := range jobSetups {
				if !end.anchor || setup.agent && !shape.Closes {
					all = append(all, jobCase{shape, end, setup})
				}
			}
		}
	}
	return all
}

// sampleJobCases chooses a case of every kind. Each function says whether two cases are of one kind.
func sampleJobCases[C any](all []C, seed string, kinds []func(a, b C) bool) (sample []C) {
	rng := rand.New(rand.NewPCG(uint64(crc32.ChecksumIEEE([]byte(seed))), 0))
	rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	for _, alike := range kinds {
		for _, c := range all {
			if !slices.ContainsFunc(sample, func(s C) bool { return alike(c, s) }) {
				sample = append(sample, c)
			}
		}
	}
	return sample
}

func (c jobCase) run(t *testing.T) {
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	s := newJobScene(t, c)
	time.Sleep(jobWatch)
	for _, step := range c.end.steps {
		step(t, s)
	}
	if !c.end.evicts {
		_ = farm.Await(limited(t, jobWatch), "the next job", isTrue(s.next.Started)) // the judge says whether it may start
		if begun, alive := s.first.Workers(); c.end.harmless && alive < begun {
			t.Errorf("only %d of %d workers are left", alive, begun)
		}
		must(t, s.first.Finish())
	}
	testwait.Within(t, 30*time.Second, "the workers to end", isTrue(func() bool { _, alive := s.first.Workers(); return alive == 0 }))
	testwait.Within(t, jobFree, "the next job to start", isTrue(s.next.Started))
	testwait.Within(t, time.Minute, "both lockersh to exit", isTrue(func() bool { return s.first.Exit() != nil && s.next.Exit() != nil }))
	if !s.next.Exit().Success() || c.end.harmless && !s.first.Exit().Success() {
		t.Error("a job has failed that nothing had disturbed")
	}
}

// A jobScene is a farm with a job that works, and a job on the server's host that waits for it.
type jobScene struct {
	server      *farm.Node
	node        *farm.Node // the node of the first job's host, or else the server
	first, next *testjob.Job
}

// newJobScene also asks the judge for its verdict when the test ends.
func newJobScene(t *testing.T, c jobCase) *jobScene {
	site, err := testjob.NewSite(t.TempDir(), lockersh, jobLock)
	must(t, err)
	var f *farm.Farm
	var host *testhost.Host
	if c.setup.agent {
		f = start(t, farm.Options{Machines: true, Agents: 1, AgentArgs: []string{"--host", "localhost"}})
		host = f.Nodes[1].Machine
	} else {
		f = start(t, farm.Options{Machines: true, Bare: 1})
		host = f.Bare[0]
	}
	s := &jobScene{server: f.Nodes[0], node: f.Nodes[len(f.Nodes)-1]}
	startJob := func(spec testjob.Spec, named bool) *testjob.Job {
		if spec.Lock = jobLock; named {
			spec.Env = []string{"IPCLOCKER_HOST=" + s.server.Host}
		}
		must(t, site.Mount(spec.Host))
		return startLogged(t, site, spec)
	}
	t.Cleanup(func() {
		overlaps, err := site.Overlaps(jobLock)
		if err != nil || len(overlaps) > 0 {
			t.Errorf("two jobs ran under one lock: %q, %v", overlaps, err)
		}
	})

	s.first = startJob(testjob.Spec{Name: "first", Host: host, Shape: c.shape, Options: c.end.options}, c.setup.named)
	awaitWorkers(t, s.first)
	s.next = startJob(testjob.Spec{Name: "next", Host: s.server.Machine, Shape: testjob.Probe}, true)
	awaitQueued(t, s.server, s.next)
	return s
}

// startLogged starts a job, and logs its output when the test ends.
func startLogged(t *testing.T, site *testjob.Site, spec testjob.Spec) *testjob.Job {
	j, err := site.Start(spec)
	must(t, err)
	t.Cleanup(func() { t.Logf("%s/%s: %v\n%s", j.Lock, j.Name, j.Exit(), j.Output()) })
	return j
}

func awaitWorkers(t *testing.T, j *testjob.Job) {
	testwait.Within(t, time.Minute, "the workers of "+j.Lock+" to begin", isTrue(func() bool { begun, _ := j.Workers(); return begun == j.Shape.Workers }))
}

// awaitQueued waits until a job waits for its lock, or has started.
func awaitQueued(t *testing.T, server *farm.Node, j *testjob.Job) {
	testwait.Within(t, time.Minute, "the next job to ask for "+j.Lock, isTrue(func() bool {
		why, err := server.API().Why(t.Context(), j.Lock, "")
		return err == nil && why.Queue > 0 || j.Started()
	}))
}

// isTrue turns a condition into a check for testwait.Within.
func isTrue(condition func() bool) func() error {
	return func() error {
		if !condition() {
			return errors.New("it has not happened")
		}
		return nil
	}
}

package systest

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testjob"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// A holderKind is a row of docs/reference/guarantees.md.
type holderKind struct {
	row     string
	lock    string   // names the row in the log
	script  string   // see testjob.Spec.Holder; the default is lockersh without options
	command []string // starts one worker; the default is the worker itself
	client  clientKind

	// The job's user runs these scripts on a server's host: at the start, right after the event, and after the work.
	atStart, meanwhile, finally string
}

type clientKind int

const (
	viaLockersh clientKind = iota
	viaLibrary
	viaIPCLocker
	viaEngine
	viaCRIU
)

const (
	asGuest   = `lockctl reserve $LOCK --reason test --for 1h >ticket && exec lockersh --ticket @ticket -- "$@"`
	unreserve = `lockctl unreserve --timeout 2m --ticket @ticket`

	// Java and Node cannot call flock(2), so they inherit the locked files of a worker. They close the judge's
	// file, which is their input, when their work has stopped.
	inExample = `LOCKER_FENCE=0 job true && exec <../flock1 9>worker1 && flock 0 && flock 9 && exec `
)

var holderKinds = []holderKind{
	{row: "a command", lock: "command"},
	{row: "a command's daemon", lock: "daemon", command: []string{"sh", "-c", "setsid -f worker 1; until [ -e finish ]; do sleep 1; done; flock worker1 true"}},
	{row: "a command below sg", lock: "sg", command: []string{"sg", "project", "-c", "worker 1; true"}},
	{row: "a command below sudo", lock: "sudo", command: []string{"sudo", "-n", "worker", "1"}},
	{row: "Docker, with `--docker`", lock: "docker", script: `exec lockersh --lock $LOCK --docker -- "$@"`, command: inDocker, client: viaEngine},
	{row: "Podman", lock: "podman", command: inPodman, client: viaEngine},
	{row: "`--lease`", lock: "lease", script: `exec lockersh --lock $LOCK --lease ` + failoverTime.String() + ` -- "$@"`},
	{row: "`--exec`", lock: "exec", script: `exec lockersh --lock $LOCK --exec -- "$@"`},
	{row: "`--for`", lock: "for", script: `lockersh --lock $LOCK --for $$ --on-lost TERM && LOCKER_FENCE=0 exec "$@"`},
	{row: "`--checkpoint`", lock: "checkpoint", script: withCheckpoints, client: viaCRIU},
	{row: "a moved job", lock: "moved", script: asMovedJob, atStart: moveJob, client: viaCRIU},
	{row: "a ticket's guest", lock: "guest", script: asGuest, finally: unreserve},
	{row: "a guest whose reservation ends meanwhile", lock: "last-guest", script: asGuest, meanwhile: unreserve},
	{row: "such a guest without failover", lock: "awaited", script: strings.Replace(asGuest, "--ticket", "--failover off --grace 1 --ticket", 1), meanwhile: unreserve},
	{row: "a guest over ssh", lock: "ssh", script: overSSH},
	{row: "Go", lock: "go", script: "exec goholder", client: viaLibrary},
	{row: "Python", lock: "python", script: "exec holder.py", client: viaLibrary},
	{row: "Java", lock: "java", script: inExample + `java -XX:-UsePerfData -cp "$(command -v holder.jar)" Holder`, client: viaLibrary},
	{row: "Node", lock: "node", script: inExample + "holder.mjs", client: viaLibrary},
	{row: "a client of IPC::Locker", lock: "old", script: `exec old-client "$@"`, client: viaIPCLocker},
}

// A mishap is a column of the page.
type mishap struct {
	column     string
	noNode     bool
	toJob      func(*jobFarm, *testjob.Job)
	begin, end func(*jobFarm) // a cell's part after "then" is about the time after end
}

var mishaps = []mishap{
	{column: "killed", toJob: killHolder},
	{column: "killed, no node", toJob: killHolder, noNode: true},
	{column: "broken", toJob: breakHold},
	{column: "host dead", begin: (*jobFarm).powerOff},
	{column: "host cut off", begin: (*jobFarm).cutHost, end: (*jobFarm).healHost},
	{column: "servers down", begin: (*jobFarm).killServers, end: (*jobFarm).startServers},
	{column: "agent restarted", begin: (*jobFarm).restartAgent},
}

func killHolder(f *jobFarm, j *testjob.Job) { must(f.t, j.Signal(syscall.SIGKILL, testjob.Lockersh)) }

// breakHold returns when the break has arrived. A late break could hit the next job.
func breakHold(f *jobFarm, j *testjob.Job) {
	must(f.t, f.servers[0].Machine.Run(j.Shell(inBackground(`lockctl break $LOCK`))))
	testwait.Within(f.t, time.Minute, "the break of "+j.Lock, isTrue(func() bool {
		why, err := f.servers[0].API().Why(f.t.Context(), j.Lock, "")
		movesOn := why.Queue == 0 || slices.ContainsFunc(why.Holders, func(h api.Holder) bool { return h.Ending != nil })
		refused := strings.Contains(j.Output(), "lockctl: refused")
		return refused || err == nil && movesOn
	}))
}

// inBackground is for a job's scripts that wait for the end of its hold.
func inBackground(script string) string { return "(" + script + ") >>output 2>&1 &" }

// A hostKind is a set-up of the holders' host.
type hostKind struct {
	name     string
	clients  []clientKind // selects the rows
	initArgs []string
	proc     string // mount options of /proc
	refused  string // rules of internal/test/refuse, for the jobs and the nodes
}

const (
	usualHost  = "usual"
	engineHost = "engines"
	criuHost   = "checkpoints"
)

var hostKinds = []hostKind{
	{name: usualHost, clients: []clientKind{viaLockersh, viaLibrary}},
	{name: "ipc-locker", clients: []clientKind{viaIPCLocker}, initArgs: []string{"--ipc-locker"}},
	{name: engineHost, clients: []clientKind{viaEngine}},
	{name: criuHost, clients: []clientKind{viaCRIU}, initArgs: []string{"--executors", "checkpoint"}},
	{name: "hidepid", clients: []clientKind{viaLockersh}, proc: "hidepid=2"},
	{name: "no ptrace", clients: []clientKind{viaLockersh}, refused: "ptrace:kill"},
	{name: "no pidfd", clients: []clientKind{viaLockersh}, refused: "pidfd_open:ENOSYS,pidfd_send_signal:ENOSYS,pidfd_getfd:ENOSYS"},
}

// TestWhatHappensToMyJob runs the cells of docs/reference/guarantees.md, describes what it sees in the page's
// words, and compares the two. A new row needs a line there, and one in holderKinds.
func TestWhatHappensToMyJob(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	if os.Getenv(insideEnv) == "" {
		must(t, buildHolders())
	}
	t.Parallel()
	var cases []columnCase
	for _, host := range hostKinds {
		for _, m := range mishaps {
			cases = append(cases, columnCase{host, m})
		}
	}
	// A sample has all columns on the usual host, and one on each other host.
	runJobCases(t, cases, func(a, b columnCase) bool {
		return a.host.name == b.host.name && (a.host.name != usualHost || a.column == b.column)
	})
}

// A columnCase runs the cells of a column side by side on one host, each under its own lock.
type columnCase struct {
	host hostKind
	mishap
}

func (c columnCase) name() string {
	return strings.NewReplacer(",", "", " ", "-").Replace(c.column + "_" + c.host.name)
}

func (c columnCase) run(t *testing.T) {
	if c.host.name == engineHost {
		needPodman(t)
	}
	if c.host.name == criuHost {
		needCRIU(t)
	}
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f, all := c.setUp(t)
	var cells []*jobCell
	for _, cell := range all {
		testwait.Within(t, time.Minute, cell.row+" to start", isTrue(func() bool { return cell.first.Started() || cell.first.Exit() != nil }))
		if !cell.first.Started() {
			cell.compare(fateRefused)
			continue
		}
		awaitWorkers(t, cell.first)
		cell.next = f.queueNext(cell.lock, testjob.Probe)
		cells = append(cells, cell)
	}
	time.Sleep(jobWatch + failoverTime/4) // the cluster learns of a pin at a renewal
	if c.begin != nil {
		c.begin(f)
	}
	for _, cell := range cells {
		if c.toJob != nil {
			c.toJob(f, cell.first)
		}
		cell.runScript(cell.meanwhile)
	}
	watchCells(cells, failoverBound)
	if c.end != nil {
		c.end(f)
		watchCells(cells, failoverTime)
	}
	for _, cell := range cells {
		cell.compare(describeFate(cell.seen))
	}
	for _, cell := range cells {
		cell.finish(c.toJob == nil)
	}
}

// setUp starts the farm, and the first job of each cell.
func (c columnCase) setUp(t *testing.T) (f *jobFarm, cells []*jobCell) {
	page := readFates(t)
	var locks, wrap []string
	for _, h := range holderKinds {
		if slices.Contains(c.host.clients, h.client) {
			cells = append(cells, &jobCell{holderKind: h, want: page.cell(c.host.name, h.row, c.column)})
			locks = append(locks, h.lock)
		}
	}
	programs := filepath.Dir(lockerd)
	if c.host.refused != "" {
		wrap = []string{programs + "/refuse", c.host.refused}
	}
	o := farm.Options{Servers: 1, Agents: 1, InitArgs: c.host.initArgs, Wrap: func(string) []string { return wrap }}
	if os.Getenv(jobsEnv) != "all" {
		o.Args = shortHangups
	}
	if c.noNode {
		o.Agents, o.Bare = 0, 1
	}
	f = newJobFarm(t, o, locks...)
	f.installHolders()
	if slices.Contains(c.host.clients, viaLibrary) {
		f.installExamples()
	}
	if c.host.name == criuHost {
		f.installCheckpoints()
	}
	f.startSSH()
	if c.host.name == engineHost {
		f.startDocker()
		f.setUpPodman()
	}
	if c.host.proc != "" {
		f.asRoot(f.host, `mount -n -o "remount,$1" /proc`, c.host.proc)
		if f.agent != nil {
			f.restartAgent() // it must meet the restriction from its start
		}
	}
	for _, cell := range cells {
		shape := testjob.Shape{Workers: 1, Command: cell.command}
		if shape.Command == nil {
			shape.Command = []string{"worker", "1"}
		}
		cell.farm = f
		spec := testjob.Spec{Lock: cell.lock, Shape: shape, Holder: cell.script, Wrap: wrap}
		if cell.client == viaCRIU {
			allowCheckpoints(&spec)
		}
		cell.first = f.startFirst(spec)
		cell.runScript(cell.atStart)
	}
	return f, cells
}

// installExamples installs the holders for Java and Node.
func (f *jobFarm) installExamples() {
	needInterpreters(f.t, "javac", "node")
	classes := f.t.TempDir()
	program(f.t, "javac", "-d", classes, javaClient, "testdata/holders/Holder.java")
	jar := filepath.Join(f.t.TempDir(), "holder.jar")
	program(f.t, "jar", "--create", "--file", jar, "-C", classes, ".")
	f.install(jar, nodeClient, "testdata/holders/holder.mjs")
}

// A jobCell is a cell of the page while it runs.
type jobCell struct {
	holderKind
	want        string
	farm        *jobFarm
	first, next *testjob.Job
	seen        []jobState // one for each call of watchCells
}

func (c *jobCell) compare(got string) {
	if got != c.want {
		c.farm.t.Errorf("%s, %s: saw %q, but the page says %q", c.farm.t.Name(), c.row, got, c.want)
	}
}

// watchCells notes the state of each cell after a time. A cell that differs from the page gets more
// time, because the machine may be slow.
func watchCells(cells []*jobCell, least time.Duration) {
	if os.Getenv(jobsEnv) == "all" {
		least = 35 * time.Second // longer than the cluster waits for a client to return
	}
	time.Sleep(least)
	deadline := time.Now().Add(30 * time.Second)
	var all sync.WaitGroup
	for _, c := range cells {
		all.Go(func() {
			want := c.want
			if len(c.seen) == 0 {
				want, _, _ = strings.Cut(want, fateThen)
			}
			seen := append(c.seen, c.look())
			for describeFate(seen) != want && time.Now().Before(deadline) {
				seen[len(seen)-1] = c.look()
			}
			c.seen = seen
		})
	}
	all.Wait()
}

// look asks the kernel and the judge, and never the cluster.
func (c *jobCell) look() jobState {
	s := jobState{work: workRuns, lock: lockStays}
	steps := takesSteps(c.first)
	_, alive := c.first.Workers()
	switch {
	case alive == 0 && strings.Contains(c.first.Output(), "told of the loss"):
		s.work = workIsTold
	case alive == 0:
		s.work = workEnds
	case !steps:
		s.work = workPauses
	}
	paused := s.work == workPauses || len(c.seen) > 0 && c.seen[0] == jobState{workPauses, lockMoves}
	switch {
	case c.overlapped(paused):
		s.lock = lockOverlaps
	case c.next.Started():
		s.lock = lockMoves
	}
	return s
}

// overlapped returns the judge's verdict. A paused worker may exist beside the next job, but not run.
func (c *jobCell) overlapped(paused bool) bool {
	overlaps, err := c.farm.site.Overlaps(c.lock)
	if err != nil {
		c.farm.t.Error(err)
	}
	return slices.ContainsFunc(overlaps, func(o testjob.Overlap) bool { return o.Ran || !paused })
}

// finish checks that work that still runs under its lock can end as usual, and then passes the lock on.
func (c *jobCell) finish(unharmed bool) {
	t := c.farm.t
	if c.seen[len(c.seen)-1] != (jobState{workRuns, lockStays}) {
		return
	}
	must(t, c.first.Finish())
	testwait.Within(t, time.Minute, c.row+" to finish", isTrue(func() bool { return c.first.Exit() != nil }))
	c.runScript(c.finally)
	testwait.Within(t, time.Minute, "the job after "+c.row, isTrue(c.next.Started))
	if c.overlapped(false) {
		t.Errorf("%s: the next job has started before the end of the work", c.row)
	}
	if unharmed && !c.first.Exit().Success() {
		t.Errorf("%s has kept its lock, but ended with %v", c.row, c.first.Exit())
	}
}

func (c *jobCell) runScript(script string) {
	if script != "" {
		must(c.farm.t, c.farm.servers[0].Machine.Run(c.first.Shell(inBackground(script))))
	}
}

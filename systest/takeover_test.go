package systest

import (
	"context"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

const (
	// outageEnv names the variable with the length of an outage, in seconds.
	outageEnv = "SYSTEST_OUTAGE"

	failoverTime = 10 * time.Second
	// failoverBound is the promised time from the loss of a host to the start of the next job.
	failoverBound = 15 * time.Second
)

// TestJobsFailOverAndSurviveOutages runs jobs with --failover on hosts with and without a node.
func TestJobsFailOverAndSurviveOutages(t *testing.T) {
	must(t, unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC)) // see newBatchSite
	var cases sync.WaitGroup                                              // they mostly wait, so all run at once
	defer cases.Wait()
	for name, run := range map[string]func(*testing.T){
		"hosts_lost":       loseJobHosts,
		"leader_power":     func(t *testing.T) { loseLeadersHost(t, (*yard).powerOff) },
		"leader_cut":       func(t *testing.T) { loseLeadersHost(t, (*yard).cut) },
		"servers_down":     func(t *testing.T) { surviveOutage(t, (*yard).killServers) },
		"network_down":     func(t *testing.T) { surviveOutage(t, (*yard).cutAll) },
		"only_servers_up":  func(t *testing.T) { surviveOutage(t, (*yard).cutClients) },
		"stopped":          keepStoppedJobs,
		"checkpoint":       moveCheckpointedJob,
		"pin_and_stand_in": pinAndStandIn,
	} {
		cases.Go(func() {
			t.Run(name, func(t *testing.T) {
				if name == "checkpoint" {
					if _, err := checkpoint.Find(t.Context()); err != nil && os.Getenv("LOCKERD_REQUIRE_CRIU") == "" {
						t.Skip(err)
					}
				}
				if inside(t, unix.CLONE_NEWNET|unix.CLONE_NEWNS|unix.CLONE_NEWPID) {
					ownProc(t)
					run(t)
				}
			})
		})
	}
}

func loseJobHosts(t *testing.T) {
	y := newYard(t, farm.Options{Agents: 2, Bare: 3})
	dead := []*yardJob{y.hold("a1", "agent-off"), y.hold("b1", "bare-off"), y.hold("b1", "retry", "--once", "1h", "--once-retry")}
	cut := []*yardJob{y.hold("a2", "agent-cut"), y.hold("b2", "bare-cut")}
	unwanted, tried := y.hold("b2", "unwanted", "--once", "1h"), y.hold("b2", "tried")
	for range 4 { // these waiters die with the holder, and their connections look alive
		y.queue("b1", "bare-off")
	}
	var next []*yardJob
	for _, j := range slices.Concat(dead, cut) {
		next = append(next, y.queue("b3", j.lock, j.options...))
	}
	y.powerOff("a1", "b1")
	y.cut("a2", "b2")
	y.wantTakeover(next...)

	testwait.Within(t, time.Minute, "an overdue hold", func() error {
		out, _ := exec.Command(lockctl, "--admin", y.Nodes[0].Admin(), "why", "tried").CombinedOutput()
		return matches(string(out), "the failover time has passed")
	})
	y.start("b3", "unwanted", "--once", "1h").wantStatus(76) // it gets no result, and leaves the lock to the silent job
	try := y.start("b3", "tried", "--try")
	try.awaitSteps(1)
	y.heal("a2", "b2")
	for _, j := range append(cut, tried) {
		j.wantStatus(76)
		must(t, matches(j.output(), "failover"))
	}
	unwanted.awaitSteps(3)
	y.finish(append(next, try, unwanted)...)
}

func loseLeadersHost(t *testing.T, lose func(*yard, ...string)) {
	y := newYard(t, farm.Options{Servers: 3, Bare: 1})
	lead := leader(t, y.Farm)
	y.servers = slices.Insert(y.servers, 0, lead.Client())
	y.hold(lead.Name, "lock")
	next, bystander := y.queue("b1", "lock"), y.hold("b1", "other")
	behind := y.queue(y.Followers(lead)[0].Name, "other")
	lose(y, lead.Name)
	y.wantTakeover(next)
	next.awaitSteps(5)
	y.finish(next, bystander, behind)
}

// surviveOutage checks that no job loses its lock to a waiter. begin returns a function that ends the outage.
func surviveOutage(t *testing.T, begin func(*yard) func()) {
	y := newYard(t, farm.Options{Servers: 3, Agents: 2, Bare: 2})
	pairs := [][2]string{{"a1", "b2"}, {"b1", "b2"}, {"b1", "a2"}, {"a1", "a2"}}
	if !strings.HasSuffix(t.Name(), "only_servers_up") { // there, such a waiter rightly gets the lock
		pairs = append(pairs, [2]string{"b1", leader(t, y.Farm).Name})
	}
	var holders, waiters []*yardJob
	for _, p := range pairs {
		holders, waiters = append(holders, y.hold(p[0], p[0]+p[1])), append(waiters, y.queue(p[1], p[0]+p[1]))
	}
	end := begin(y)
	time.Sleep(time.Duration(number(outageEnv, 14)) * time.Second)
	end()
	for _, j := range holders {
		must(t, matches(j.output(), "paused"))
		j.awaitSteps(1)
	}
	y.finish(slices.Concat(holders, waiters)...)
}

func keepStoppedJobs(t *testing.T) {
	y := newYard(t, farm.Options{Agents: 2, Bare: 2})
	whole, ctrlZ, doomed := y.hold("a1", "whole"), y.hold("b1", "ctrl-z"), y.hold("a2", "doomed")
	waiters := []*yardJob{y.queue("b2", "whole"), y.queue("b2", "ctrl-z"), y.queue("b2", "doomed")}
	signalTree(whole.Process.Pid, syscall.SIGSTOP) // as a batch system does
	signalTree(doomed.Process.Pid, syscall.SIGSTOP)
	must(t, syscall.Kill(-ctrlZ.Process.Pid, syscall.SIGSTOP))
	time.Sleep(failoverTime * 6 / 10)
	y.Nodes[1].Kill()
	must(t, y.Nodes[1].Start())
	y.powerOff("a2")
	y.wantTakeover(waiters[2])
	for _, j := range []*yardJob{whole, ctrlZ} {
		signalTree(j.Process.Pid, syscall.SIGCONT)
		j.awaitSteps(3)
	}
	y.finish(append(waiters, whole, ctrlZ)...)
}

func signalTree(pid int, s syscall.Signal) {
	_ = syscall.Kill(pid, s) // a child may have ended
	for _, child := range procfs.Of(pid).Children() {
		signalTree(child, s)
	}
}

func moveCheckpointedJob(t *testing.T) {
	y := newYard(t, farm.Options{Bare: 2})
	saved := filepath.Join(y.dir, "saved")
	must(t, os.Mkdir(saved, 0o700))
	// Keep the pids of the two hosts apart, as batchhost does.
	must(t, y.Bare[0].Run(exec.Command("sh", "-c", "echo 20000 >/proc/sys/kernel/ns_last_pid")))
	old := y.hold("b1", "lock", "--checkpoint", saved, "--checkpoint-every", "2s")
	next := y.queue("b2", "lock", old.options...)
	old.awaitSteps(20)
	y.cut("b1")
	next.awaitSteps(1)
	if first := next.steps()[0]; first == "1" {
		t.Error("the next job began anew, want it to go on from a checkpoint")
	}
	y.heal("b1")
	old.wantStatus(76)
	y.finish(next)
}

// pinAndStandIn uses the Go client. Its holds have no Autounlock, so no node vouches for them.
func pinAndStandIn(t *testing.T) {
	y := newYard(t, farm.Options{})
	options := func(user, lock string) locker.Options {
		return locker.Options{Hosts: y.servers, User: user, Locks: []string{lock}, Failover: 2 * time.Second, Notice: time.Minute}
	}
	var pinned atomic.Bool
	var renewals atomic.Int32
	o := options("holder", "lock")
	holder := holdWith(t, o)
	grant := holder.Grant()
	must(t, holder.Close())
	standIn := func() error { // for two renewals
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		o.Hooks = locker.Hooks{Pinned: pinned.Load, Renewed: func(time.Duration) {
			if renewals.Add(1)%2 == 0 {
				cancel()
			}
		}}
		return locker.StandIn(ctx, o, grant)
	}
	pinned.Store(true)
	wantErrorIs(t, standIn(), context.Canceled)
	_, err := locker.Acquire(limited(t, 8*time.Second), options("next", "lock"))
	if err == nil {
		t.Fatal("a pinned hold has failed over")
	}
	pinned.Store(false)
	wantErrorIs(t, standIn(), context.Canceled)
	next := holdWith(t, options("next", "lock"))
	wantErrorIs(t, standIn(), locker.ErrLost)
	wantNotice(t, must1(locker.Adopt(o, grant))(t), locker.CauseFailover)

	// A new pin does not wait for the next renewal, which is hours away here.
	o = options("holder", "slow")
	var reported atomic.Bool
	o.Failover, o.Hooks = 24*time.Hour, locker.Hooks{Pinned: pinned.Load, PinnedBy: func() string { reported.Store(true); return "sudo" }}
	holdWith(t, o)
	pinned.Store(true)
	testwait.Within(t, time.Minute, "the report of the pin", isTrue(reported.Load))

	o = options("next", "lock")
	o.HoldLimit, o.Locks = time.Second, []string{"limited"}
	wantErrorIs(t, locker.StandIn(limited(t, 30*time.Second), o, holdWith(t, o).Grant()), locker.ErrLost)
	must(t, next.Unlock(t.Context()))
}

// yard is a farm whose jobs write their steps to one journal for each lock.
type yard struct {
	*farm.Farm
	t       *testing.T
	dir     string
	servers []string
	queued  map[string]int
	fault   time.Time // when the first host was lost
}

func newYard(t *testing.T, o farm.Options) *yard {
	o.Machines = true
	y := &yard{t: t, dir: t.TempDir(), Farm: start(t, o), queued: make(map[string]int)}
	for _, n := range y.Nodes[:max(o.Servers, 1)] {
		y.servers = append(y.servers, n.Client())
	}
	awaitLatestFormat(t, y.Farm)
	return y
}

// host returns a host by its short name, and its node, if it has one.
func (y *yard) host(name string) (*testhost.Host, *farm.Node) {
	if i := slices.IndexFunc(y.Nodes, func(n *farm.Node) bool { return n.Name == name }); i >= 0 {
		return y.Nodes[i].Machine, y.Nodes[i]
	}
	return y.Bare[name[1]-'1'], nil
}

func (y *yard) cut(names ...string) {
	if y.fault.IsZero() {
		y.fault = time.Now()
	}
	for _, name := range names {
		h, _ := y.host(name)
		must(y.t, y.Cut(h))
	}
}

func (y *yard) heal(names ...string) {
	for _, name := range names {
		h, _ := y.host(name)
		must(y.t, y.Heal(h))
	}
}

func (y *yard) powerOff(names ...string) {
	y.cut(names...) // or the kernel would close the hosts' connections
	for _, name := range names {
		h, _ := y.host(name)
		h.PowerOff()
	}
}

func (y *yard) killServers() (end func()) {
	for _, n := range y.Nodes[:3] {
		n.Kill()
	}
	return func() {
		for _, n := range y.Nodes[:3] {
			must(y.t, n.Start())
		}
	}
}

func (y *yard) cutClients() (end func()) {
	y.cut("a1", "b1", "a2", "b2")
	return func() { y.heal("a2", "b2", "a1", "b1") }
}

func (y *yard) cutAll() (end func()) {
	healClients := y.cutClients()
	y.cut("n1", "n2", "n3")
	return func() {
		y.heal("n1", "n2", "n3")
		healClients()
	}
}

// yardJob is a lockersh. Its command takes a step five times a second, until yard.finish.
type yardJob struct {
	*shellRun
	y          *yard
	host, lock string
	options    []string
}

func (y *yard) start(host, lock string, options ...string) *yardJob {
	const script = `n=0; while read -r h </proc/sys/kernel/hostname; echo "$h $((n += 1))" >>"$0"; [ ! -e end ]; do sleep 0.2; done`
	machine, node := y.host(host)
	servers := y.servers
	if node != nil {
		servers = []string{node.Client()}
	}
	name := lock + "." + host
	sh := shell{t: y.t, host: machine, dir: y.dir, attr: syscall.SysProcAttr{Setsid: true}}
	r := sh.program(slices.Concat(
		[]string{"sh", "-c", `exec "$@" >>"$0.log" 2>&1`, name},
		[]string{lockersh, "--dhost", strings.Join(servers, ","), "--failover", failoverTime.String(), "--lock", lock},
		options, []string{"--", "sh", "-c", script, lock})...)
	r.title = lock + " on " + host
	return &yardJob{shellRun: r.startRedirected(name + ".log"), y: y, host: host, lock: lock, options: options}
}

func (y *yard) hold(host, lock string, options ...string) *yardJob {
	j := y.start(host, lock, options...)
	j.awaitSteps(1)
	return j
}

func (y *yard) queue(host, lock string, options ...string) *yardJob {
	j := y.start(host, lock, options...)
	y.queued[lock]++
	awaitWaiters(y.t, y.Nodes[0], lock, y.queued[lock])
	return j
}

func (y *yard) read(name string) string {
	b, _ := os.ReadFile(filepath.Join(y.dir, name)) // it may not exist yet
	return string(b)
}

// steps returns the numbers of the job's steps. It fails if an earlier job has taken a step after the first.
func (j *yardJob) steps() (numbers []string) {
	var hosts []string
	for line := range strings.Lines(j.y.read(j.lock)) {
		host, n, _ := strings.Cut(strings.TrimSpace(line), ".test ")
		if hosts = append(hosts, host); host == j.host {
			numbers = append(numbers, n)
		}
	}
	if hosts = slices.Compact(hosts); len(hosts) > 2 {
		j.y.t.Fatalf("the jobs of %s overlap: their steps come from %v", j.lock, hosts)
	}
	return numbers
}

// awaitSteps waits for n more steps.
func (j *yardJob) awaitSteps(n int) { j.awaitStep(len(j.steps()) + n) }

func (j *yardJob) awaitStep(n int) {
	testwait.Within(j.y.t, time.Minute, fmt.Sprintf("step %d of %s on %s", n, j.lock, j.host), func() error {
		if len(j.steps()) < n {
			return fmt.Errorf("lockersh says %q", j.output())
		}
		return nil
	})
}

func (j *yardJob) wantStatus(want int) {
	ended := j.endsWithin(time.Minute)
	if !ended {
		j.t.Fatalf("%s has not ended, and says %q", j.title, j.output())
	}
	j.want(want, "(?s).*")
}

func (y *yard) wantTakeover(jobs ...*yardJob) {
	for _, j := range jobs {
		j.awaitStep(1)
	}
	took := time.Since(y.fault)
	if y.t.Logf("the next jobs had started %v after the fault", took); took > failoverBound {
		y.t.Errorf("want at most %v", failoverBound)
	}
}

// finish lets the jobs end. Each must succeed, and must have run alone.
func (y *yard) finish(jobs ...*yardJob) {
	must(y.t, os.WriteFile(filepath.Join(y.dir, "end"), nil, 0o600))
	for _, j := range jobs {
		j.wantStatus(0)
		j.awaitStep(1)
	}
}

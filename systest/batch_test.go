package systest

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// killsEnv names the variable with the number of hosts that die while the batch job runs.
const killsEnv = "SYSTEST_BATCH_KILLS"

const (
	// batchLease is the job's --lease.
	batchLease = 2 * time.Second
	// takeOverTime is the time limit for another host to continue the job. The host has to
	// wait for the rest of the lease, and to restart the job. Both together take only a
	// fraction of this limit.
	takeOverTime = time.Minute
)

// batchSite has two hosts that share a directory, and run the job docs/examples/steps.sh.
type batchSite struct {
	t     *testing.T
	farm  *farm.Farm
	hosts []*farm.Node
	dir   string
	steps int
}

// newBatchSite runs the test again inside new namespaces, and sets up the site there. Outside,
// it returns nil.
func newBatchSite(t *testing.T, steps int) *batchSite {
	t.Helper()
	skip := t.Skip
	if os.Getenv("LOCKERD_REQUIRE_CRIU") != "" {
		skip = t.Fatal
	}
	if os.Geteuid() != 0 {
		skip("checkpointing processes needs root")
	}
	criu, err := checkpoint.Find(t.Context())
	if err != nil {
		skip(err)
	}
	// Inherited descriptors belong to mounts that the hosts do not have. CRIU refuses to save
	// such descriptors.
	must(t, unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC))
	if !inside(t, unix.CLONE_NEWNET|unix.CLONE_NEWNS|unix.CLONE_NEWPID) {
		return nil
	}
	ownProc(t)
	s := &batchSite{t: t, dir: t.TempDir(), steps: steps}
	must(t, os.Mkdir(s.path("contexts"), 0o700))
	for name, text := range map[string]string{"boots": "0", "journal": ""} {
		must(t, os.WriteFile(s.path(name), []byte(text), 0o600))
	}
	here, err := os.Getwd()
	must(t, err)
	job := filepath.Join(filepath.Dir(here), "docs/examples/steps.sh")
	wrap := func(name string) []string {
		if name[0] != 'a' {
			return nil
		}
		return []string{
			"unshare", "--mount", "--pid", "--fork", "--kill-child", "env",
			"LOCKERD_CRIU=" + criu.Path, "PATH=" + filepath.Dir(lockersh) + ":" + os.Getenv("PATH"), "LEASE=" + batchLease.String(), "STEPS_JOB=" + job,
			"sh", filepath.Join(here, "testdata/batchhost"), name, s.dir, s.path("journal"), strconv.Itoa(steps), "0.05",
		}
	}
	s.farm = start(t, farm.Options{Servers: 3, Agents: 2, Hosts: true, Wrap: wrap})
	s.hosts = s.farm.Nodes[3:]
	t.Cleanup(func() {
		if t.Failed() {
			for _, n := range s.hosts {
				t.Logf("--- the job on %s\n%s", n.Name, s.log(n))
			}
			journal, _ := os.ReadFile(s.path("journal"))
			t.Logf("--- the journal\n%s", journal)
		}
	})
	return s
}

func (s *batchSite) path(name string) string { return filepath.Join(s.dir, name) }

func (s *batchSite) log(n *farm.Node) string {
	text, _ := os.ReadFile(s.path(n.Name + ".log")) // the file does not exist before the first output
	return string(text)
}

// record is a line of the job's journal, which has one line for each step.
type record struct {
	fence, step, result int
	host                string
}

func (s *batchSite) journal() (all []record) {
	s.t.Helper()
	text, err := os.ReadFile(s.path("journal"))
	must(s.t, err)
	for line := range strings.Lines(string(text)) {
		var r record
		if n, err := fmt.Sscanf(line, "%d %d %d %s\n", &r.fence, &r.step, &r.result, &r.host); n != 4 || err != nil {
			s.t.Fatalf("line %q of the journal is not a record", line)
		}
		all = append(all, r)
	}
	return all
}

// last returns the last record. It waits for one if the journal is empty.
func (s *batchSite) last() (r record) {
	s.t.Helper()
	testwait.Within(s.t, takeOverTime, "a step", func() error {
		all := s.journal()
		if len(all) == 0 {
			return errors.New("the journal is empty")
		}
		r = all[len(all)-1]
		return nil
	})
	return r
}

// awaitRunning waits until the job runs in a hold with a larger fence than the given one, and
// has made a checkpoint in that hold. It returns the last record and the job's host.
func (s *batchSite) awaitRunning(fence int) (r record, on *farm.Node) {
	s.t.Helper()
	testwait.Within(s.t, takeOverTime, "the job to continue", func() error {
		r = s.last()
		if r.fence <= fence {
			return fmt.Errorf("the last record is %+v", r)
		}
		contexts, err := filepath.Glob(s.path(fmt.Sprintf("contexts/steps.%d.*.ckpt", r.fence)))
		must(s.t, err)
		for _, c := range contexts {
			// A restored job inherits two checkpoints from the previous hold, so only a number above 2 means
			// a new checkpoint.
			if n, _ := strconv.Atoi(strings.Split(filepath.Base(c), ".")[2]); n > 2 || fence == 0 {
				return nil
			}
		}
		return errors.New("the job has made no checkpoint in this hold")
	})
	for _, n := range s.hosts {
		if n.Hostname() == r.host {
			on = n
		}
	}
	if on == nil {
		s.t.Fatalf("no host has the name %q", r.host)
	}
	return r, on
}

// initPID returns the pid of a host's first process.
func (s *batchSite) initPID(n *farm.Node) int {
	s.t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", n.PID()))
	must(s.t, err)
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	must(s.t, err)
	return pid
}

// killHost kills all processes of a host at once: the kernel kills a pid namespace together
// with its first process.
func (s *batchSite) killHost(n *farm.Node) {
	s.t.Helper()
	must(s.t, syscall.Kill(s.initPID(n), syscall.SIGKILL))
	_, err := n.AwaitExit(limited(s.t, takeOverTime))
	must(s.t, err)
}

// finish waits for the job's end. Each step must have been done once, with the right result.
// The job must have had at least the given number of holds, one after the other.
func (s *batchSite) finish(holds int) {
	s.t.Helper()
	testwait.Within(s.t, time.Duration(s.steps)*time.Second+takeOverTime, "the job to end on both hosts", func() error {
		for _, n := range s.hosts {
			if _, err := os.Stat(s.path(n.Name + ".ended")); err != nil {
				return err
			}
		}
		return nil
	})
	all := s.journal()
	if len(all) != s.steps {
		s.t.Errorf("the journal has %d steps, want %d", len(all), s.steps)
	}
	result, fences := 1, map[int]bool{}
	for i, r := range all {
		result = (result*48271 + i + 1) % 2147483647
		if r.step != i+1 || r.result != result {
			s.t.Errorf("record %d is %+v, want result %d", i+1, r, result)
		}
		if i > 0 && (r.fence < all[i-1].fence || r.fence == all[i-1].fence && r.host != all[i-1].host) {
			s.t.Errorf("record %+v comes after %+v, want growing fences, and one host for each fence", r, all[i-1])
		}
		fences[r.fence] = true
	}
	if len(fences) < holds {
		s.t.Errorf("the job ran in %d holds, want at least %d", len(fences), holds)
	}
	log := s.log(s.hosts[0]) + s.log(s.hosts[1])
	if n := strings.Count(log, "continues from its checkpoint"); n < holds-1 {
		s.t.Errorf("the job was restored %d times in %d holds", n, holds)
	}
	if n := strings.Count(log, "has already ended on"); n != 1 {
		s.t.Errorf("%d hosts say that the job has ended on the other host, want 1", n)
	}
	for _, never := range []string{"starts from the beginning", "replaced by"} {
		if strings.Contains(log, never) {
			s.t.Errorf("the log says that the job %s, want it always restored", never)
		}
	}
	left, err := os.ReadDir(s.path("contexts"))
	must(s.t, err)
	if len(left) != 1 || left[0].Name() != "steps.done" {
		s.t.Errorf("the directory of checkpoints has %v, want only steps.done", left)
	}
	s.t.Logf("%d steps in %d holds, restored %d times", len(all), len(fences), strings.Count(log, "continues from its checkpoint"))
}

// TestBatchJobOutlivesItsHosts runs the example of docs/guides/batch.md, while hosts die. killsEnv
// makes the test longer.
func TestBatchJobOutlivesItsHosts(t *testing.T) {
	t.Parallel()
	kills := number(killsEnv, 2)
	s := newBatchSite(t, 20+25*kills)
	if s == nil {
		return
	}
	fence := 0
	for range kills {
		r, on := s.awaitRunning(fence)
		time.Sleep(time.Duration(rand.IntN(400)) * time.Millisecond) // so that the host dies at any moment of a checkpoint
		s.killHost(on)
		fence = max(r.fence, s.last().fence)
		must(t, on.Start())
	}
	s.finish(kills + 1)
}

// TestBatchJobMovesOffAPartitionedHost: the job's host is cut off from the cluster. The host keeps
// running, and can still write to the shared directory. The job must be dead before another host
// continues it.
func TestBatchJobMovesOffAPartitionedHost(t *testing.T) {
	t.Parallel()
	s := newBatchSite(t, 80)
	if s == nil {
		return
	}
	r, cut := s.awaitRunning(0)
	must(t, cut.Cut())
	r, on := s.awaitRunning(r.fence)
	jobs, err := s.farm.Nodes[0].AdminAPI().Jobs(t.Context(), admin.JobQuery{Lock: "steps"})
	must(t, err)
	if j := jobs.Jobs[0]; j.OpenFailures != 0 || j.Running != 1 || j.Last.MovedTo != on.Hostname() {
		t.Errorf("got the job %+v with the last run %+v, want it moved to %s", j, j.Last, on.Hostname())
	}
	must(t, cut.Heal())
	// Now stop lockersh, so that it cannot act when its lease ends.
	must(t, syscall.Kill(s.lockershPID(on), syscall.SIGSTOP))
	_, other := s.awaitRunning(r.fence)
	if other == on {
		t.Fatal("the job runs on the host whose lockersh is stopped, want the other host")
	}
	s.killHost(on)
	must(t, on.Start())
	s.finish(3)
}

// lockershPID returns the pid of a host's lockersh.
func (s *batchSite) lockershPID(n *farm.Node) int {
	s.t.Helper()
	initPID := s.initPID(n)
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", initPID))
	must(s.t, err)
	for _, word := range strings.Fields(string(text)) {
		name, err := os.ReadFile("/proc/" + word + "/comm")
		if err == nil && strings.TrimSpace(string(name)) == "lockersh" {
			pid, err := strconv.Atoi(word)
			must(s.t, err)
			return pid
		}
	}
	s.t.Fatalf("there is no lockersh on %s", n.Name)
	return 0
}

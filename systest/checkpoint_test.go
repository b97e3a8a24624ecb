package systest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// needCRIU skips the test if there is no CRIU, or fails it if CRIU is required.
func needCRIU(t *testing.T) {
	t.Helper()
	if os.Getenv("LOCKERD_CRIU") == "" {
		if os.Getenv("LOCKERD_REQUIRE_CRIU") != "" {
			t.Fatal("LOCKERD_CRIU is not set")
		}
		t.Skip("no CRIU: set LOCKERD_CRIU")
	}
}

// counting is a job that counts into a file. It exits with 7 when the file "stop" exists.
const counting = `n=0
while :; do
	n=$((n+1)); echo $n >>out
	[ -e stop ] && exit 7
	sleep 0.02
done
`

// jobs is a cluster whose nodes save and restart jobs. All nodes share the jobs' working directory.
type jobs struct {
	t    *testing.T
	farm *farm.Farm
	dir  string
}

func newJobs(t *testing.T) *jobs { return newJobsOf(t, farm.Options{}, "checkpoint") }

func newJobsOf(t *testing.T, o farm.Options, executors string) *jobs {
	ownProc(t)
	// Inherited descriptors may belong to mounts that CRIU cannot find.
	must(t, unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC))
	j := &jobs{t: t, dir: t.TempDir()}
	t.Cleanup(func() {
		// A restarted job runs until the pid namespace ends. If it creates a file while the
		// directory is being removed, the removal fails. The cleanup of TempDir does not retry,
		// so remove the directory here, with retries.
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		must(t, farm.Await(ctx, "the removal of the jobs' directory", func() error { return os.RemoveAll(j.dir) }))
	})
	o.Servers, o.Agents, o.Hosts, o.Args = 3, 1, true, []string{"--executors", executors}
	j.farm = start(t, o)
	ready(t, j.farm)
	must(t, os.WriteFile(j.file("job"), []byte(counting), 0o644))
	return j
}

func (j *jobs) file(name string) string { return filepath.Join(j.dir, name) }

// shell returns a shell on the host of a node, whose commands ask that node.
func (j *jobs) shell(n *farm.Node) shell {
	env := append(farm.Environ(), "LOCKERD_ADMIN="+n.Admin(), "LOCKERD_HTTP="+n.HTTP(), "IPCLOCKER_HOST="+n.Client())
	return shell{t: j.t, host: n, dir: j.dir, env: env, limit: time.Minute}
}

// run runs a command on the host of a node, and returns its output and its exit status. It
// retries while nodes are not connected to the leader yet.
func (j *jobs) run(n *farm.Node, argv ...string) (out string, code int) {
	j.t.Helper()
	testwait.Within(j.t, time.Minute, "the nodes to be connected", func() error {
		r := j.shell(n).program(argv...).run()
		out, code = r.output(), r.status()
		if strings.Contains(out, "disconnected") || strings.Contains(out, "not in the cluster") {
			return errors.New(out)
		}
		return nil
	})
	return out, code
}

// mustRun runs a command that must succeed.
func (j *jobs) mustRun(n *farm.Node, argv ...string) string {
	j.t.Helper()
	out, code := j.run(n, argv...)
	if code != 0 {
		j.t.Fatalf("%v on %s: exit status %d: %s", argv, n.Name, code, out)
	}
	return out
}

// wantRefused runs a command that must be refused with one line, which contains the given word.
func (j *jobs) wantRefused(n *farm.Node, word string, argv ...string) {
	j.t.Helper()
	out, code := j.run(n, argv...)
	if code != 1 || strings.Count(out, "\n") != 1 || !strings.Contains(out, word) {
		j.t.Errorf("%v on %s: exit status %d: %s; want 1 and one line with %q", argv, n.Name, code, out, word)
	}
}

// startJob starts the job as a child of this test. The job gets its own session, since CRIU
// needs that.
func (j *jobs) startJob(n *farm.Node, argv ...string) *shellRun {
	j.t.Helper()
	sh := shell{t: j.t, host: n, dir: j.dir, env: append(farm.Environ(), "IPCLOCKER_HOST="+n.Client()), attr: syscall.SysProcAttr{Setsid: true}}
	return sh.program(argv...).startInto(j.file("said"))
}

// count returns how far the job has counted.
func (j *jobs) count() int {
	text, _ := os.ReadFile(j.file("out"))
	lines := strings.Fields(string(text))
	if len(lines) == 0 {
		return 0
	}
	n, _ := strconv.Atoi(lines[len(lines)-1])
	return n
}

// awaitProgress waits until the job has counted further.
func (j *jobs) awaitProgress() {
	j.t.Helper()
	from := j.count()
	testwait.Within(j.t, 30*time.Second, "the job to count on", func() error {
		if n := j.count(); n <= from {
			return fmt.Errorf("it is still at %d", n)
		}
		return nil
	})
}

type heldLock struct {
	Locks     []string `json:"locks"`
	Fence     uint64   `json:"fence"`
	Host      string   `json:"host"`
	PID       int      `json:"pid"`
	Suspended *struct {
		By      string `json:"by"`
		Context string `json:"context"`
		Ending  bool   `json:"ending"`
	} `json:"suspended"`
}

// hold returns the hold of lock job1, or nil if the lock is free.
func (j *jobs) hold(n *farm.Node) *heldLock {
	j.t.Helper()
	var l struct {
		Holds []heldLock `json:"holds"`
	}
	must(j.t, json.Unmarshal([]byte(j.mustRun(n, lockctl, "locks", "--lock", "job1", "--json")), &l))
	if len(l.Holds) == 0 {
		return nil
	}
	return &l.Holds[0]
}

// awaitFree waits until the lock is free.
func (j *jobs) awaitFree(n *farm.Node) {
	j.t.Helper()
	testwait.Within(j.t, 20*time.Second, "the lock to be free", func() error {
		if h := j.hold(n); h != nil {
			return fmt.Errorf("it is held with fence %d", h.Fence)
		}
		return nil
	})
}

// TestSuspendedJobResumesElsewhere suspends a job with its lock, restarts the nodes, and
// restarts the job on another node.
func TestSuspendedJobResumesElsewhere(t *testing.T) {
	needCRIU(t)
	if !inside(t, syscall.CLONE_NEWPID|syscall.CLONE_NEWNS|syscall.CLONE_NEWNET|syscall.CLONE_NEWUTS) {
		return
	}
	j := newJobs(t)
	a, b, c := j.farm.Nodes[0], j.farm.Nodes[3], j.farm.Nodes[2] // b is an agent
	file := j.file("job.ckpt")
	job := j.startJob(a, "sh", "job")
	pid := strconv.Itoa(job.Process.Pid)
	j.awaitProgress()
	j.mustRun(a, lockersh, "--lock", "job1", "--for", pid)
	first := j.hold(a)

	// Impossible orders are refused, and the job continues.
	j.wantRefused(b, "the lock job2 is not held", lockctl, "checkpoint", "--node", a.Name, "--lock", "job2", "--file", file)
	j.wantRefused(b, "there is no process", lockctl, "checkpoint", "--node", a.Name, "--pid", "4194000", "--file", file)
	j.wantRefused(b, "there is no directory", lockctl, "checkpoint", "--node", a.Name, "--lock", "job1", "--file", "/nowhere/f")
	j.awaitProgress()

	j.wantRefused(b, "not done within 1 ms: "+a.Name+"; try a longer --timeout",
		lockctl, "checkpoint", "--node", a.Name, "--lock", "job1", "--timeout", "1ms", "--file", j.file("late.ckpt"))
	j.awaitProgress()

	// A checkpoint without --suspend lets the job continue. While the job runs, a restart from
	// that checkpoint is refused.
	for _, job := range [][]string{{"--pid", pid}, {"--lock", "job1"}} {
		j.mustRun(b, append([]string{lockctl, "checkpoint", "--node", a.Name, "--zstd", "--file", j.file("early.ckpt")}, job...)...)
		j.awaitProgress()
		j.wantRefused(b, "is already running: it holds job1, with fence 1", lockctl, "restart", "--node", b.Name, "--file", j.file("early.ckpt"))
	}

	// While the job is suspended, no client gets its lock, even if nodes restart.
	j.mustRun(c, lockctl, "checkpoint", "--node", a.Name, "--lock", "job1", "--suspend", "--file", file)
	waitEnded(job)
	saved := j.count()
	check := func(n *farm.Node) {
		t.Helper()
		h := j.hold(n)
		if h == nil || h.Fence != first.Fence || h.Suspended == nil || h.Suspended.Context != file || !strings.HasPrefix(h.Suspended.By, "root@") {
			t.Fatalf("the lock on %s is %+v, want it suspended for %s", n.Name, h, file)
		}
	}
	check(b)
	if out, code := j.run(c, lockersh, "--lock", "job1", "--try", "--", "true"); code != 75 {
		t.Errorf("lockersh --try on the suspended lock: exit status %d, want 75: %s", code, out)
	}
	j.wantRefused(b, "is already suspended", lockctl, "checkpoint", "--node", a.Name, "--lock", "job1", "--file", j.file("x"))
	for _, n := range j.farm.Nodes {
		n.Kill()
		_, _ = n.AwaitExit(limited(t, 10*time.Second))
		must(t, n.Start())
		ready(t, j.farm)
	}
	check(a)
	if n := j.count(); n != saved {
		t.Errorf("the suspended job has counted on from %d to %d", saved, n)
	}

	// The job continues on another node, only once, and with a new fence.
	j.wantRefused(a, "job1 is kept for the checkpoint "+file+", and "+j.file("early.ckpt")+" is another checkpoint of the same job",
		lockctl, "restart", "--node", b.Name, "--file", j.file("early.ckpt"))
	check(a)
	j.wantRefused(a, "had the lock job1, not job2", lockctl, "restart", "--node", b.Name, "--file", file, "--lock", "job2")
	j.mustRun(a, lockctl, "restart", "--node", b.Name, "--file", file, "--lock", "job1")
	h := j.hold(c)
	if h == nil || h.Suspended != nil || h.Fence <= first.Fence || h.Host == first.Host && b.Named() {
		t.Errorf("the lock of the restarted job is %+v, want a new fence, and the host of node %s", h, b.Name)
	}
	j.awaitProgress()
	for _, n := range []*farm.Node{a, b, c} {
		j.wantRefused(a, "is no longer kept for the job", lockctl, "restart", "--node", n.Name, "--file", file)
	}

	// The node is killed and restarted. Meanwhile the job continues, and keeps its lock.
	b.Kill()
	_, _ = b.AwaitExit(limited(t, 10*time.Second))
	j.awaitProgress()
	must(t, b.Start())
	ready(t, j.farm)
	if again := j.hold(c); again == nil || again.Fence != h.Fence {
		t.Errorf("the lock after its node was killed is %+v, want it unchanged: %+v", again, h)
	}
	j.awaitProgress()

	// The job can be suspended again. When it ends, its lock is free.
	j.mustRun(c, lockctl, "checkpoint", "--node", b.Name, "--lock", "job1", "--suspend", "--file", j.file("second.ckpt"))
	j.wantRefused(a, "is no longer kept for the job", lockctl, "restart", "--node", c.Name, "--file", file)
	must(t, os.Chmod(j.file("second.ckpt"), 0o666))
	j.wantRefused(a, "or use --trust", lockctl, "restart", "--node", c.Name, "--no-restore-pid", "--file", j.file("second.ckpt"))
	j.mustRun(a, lockctl, "restart", "--node", c.Name, "--no-restore-pid", "--trust", "--file", j.file("second.ckpt"))
	if last := j.hold(a); last == nil || last.Fence <= h.Fence {
		t.Errorf("the lock after the second restart is %+v, want a new fence", last)
	}
	j.awaitProgress()
	must(t, os.WriteFile(j.file("stop"), nil, 0o644))
	j.awaitFree(a)
	wantNoGaps(t, j.file("out"))

	// A command cannot be saved if it has inherited an anchor (a connection to the node) from
	// lockersh. The message says what to do.
	must(t, os.Remove(j.file("stop")))
	must(t, os.Remove(j.file("out")))
	job = j.startJob(a, lockersh, "--lock", "job1", "--", "sh", "job")
	j.awaitProgress()
	j.wantRefused(b, "start the job with lockersh --checkpointable", lockctl, "checkpoint", "--node", a.Name, "--lock", "job1", "--suspend", "--file", j.file("sh.ckpt"))
	j.awaitProgress()
	must(t, os.WriteFile(j.file("stop"), nil, 0o644))
	waitEnded(job)

	// If lockersh's command is suspended, lockersh says so, and does not release the lock.
	must(t, os.Remove(j.file("stop")))
	must(t, os.Remove(j.file("out")))
	job = j.startJob(a, lockersh, "--lock", "job1", "--checkpointable", "--", "sh", "job")
	j.awaitProgress()
	j.mustRun(b, lockctl, "checkpoint", "--node", a.Name, "--lock", "job1", "--suspend", "--file", j.file("sh.ckpt"))
	waitEnded(job)
	code, said := job.status(), job.output()
	if code != 79 || !strings.Contains(said, "was saved to disk, and the lock job1 is kept for it") {
		t.Errorf("lockersh ended with %d, want 79 and the reason: %s", code, said)
	}
	if h := j.hold(b); h == nil || h.Suspended == nil {
		t.Errorf("the lock of the suspended command is %+v, want it suspended", h)
	}
	j.mustRun(c, lockctl, "restart", "--node", b.Name, "--no-restore-pid", "--file", j.file("sh.ckpt"))
	j.awaitProgress()
	must(t, os.WriteFile(j.file("stop"), nil, 0o644))
	j.awaitFree(a)
	wantNoGaps(t, j.file("out"))

	// A moved job can move again by its own pid. A break ends it, with one TERM, before the lock moves.
	must(t, os.Remove(j.file("stop")))
	must(t, os.Remove(j.file("out")))
	job = j.startJob(a, lockersh, "--lock", "job1", "--failover", "1h", "--checkpointable", "--",
		"sh", "-c", `echo $$ >pid; trap 'echo term >>terms; left=20' TERM; left=-1; while [ $left != 0 ]; do left=$((left-1)); echo $((n+=1)) >>out; sleep 0.02; done`)
	j.awaitProgress()
	j.mustRun(b, lockctl, "checkpoint", "--lock", "job1", "--suspend", "--file", j.file("moved1.ckpt"))
	waitEnded(job)
	j.mustRun(c, lockctl, "restart", "--node", b.Name, "--file", j.file("moved1.ckpt"))
	pid = strings.TrimSpace(string(must1(os.ReadFile(j.file("pid")))(t)))
	j.mustRun(c, lockctl, "checkpoint", "--node", b.Name, "--pid", pid, "--suspend", "--file", j.file("moved2.ckpt"))
	j.mustRun(c, lockctl, "restart", "--node", c.Name, "--no-restore-pid", "--file", j.file("moved2.ckpt"))
	j.awaitProgress()
	testwait.Until(t, "a hold that can fail over", func() bool {
		out := j.mustRun(a, lockctl, "locks", "--lock", "job1", "--json")
		return strings.Contains(out, `"failover`) && !strings.Contains(out, `"pinned`)
	})
	j.mustRun(a, lockctl, "break", "job1")
	j.awaitFree(a)
	last := j.count()
	testwait.Until(t, "the status 76", func() bool {
		text, _ := os.ReadFile(j.file("moved2.ckpt.status"))
		return string(text) == "76\n"
	})
	if terms, _ := os.ReadFile(j.file("terms")); string(terms) != "term\n" || j.count() != last {
		t.Errorf("the broken job got %q, and took %d steps without its lock; want one TERM, and none", terms, j.count()-last)
	}
	wantNoGaps(t, j.file("out"))
	must(t, os.WriteFile(j.file("stop"), nil, 0o644))

	// If a suspended lock is broken, the job can never be restarted.
	must(t, os.Remove(j.file("stop")))
	must(t, os.Remove(j.file("out")))
	job = j.startJob(a, "sh", "job")
	j.awaitProgress()
	j.mustRun(a, lockersh, "--lock", "job1", "--for", strconv.Itoa(job.Process.Pid))
	j.mustRun(c, lockctl, "checkpoint", "--node", a.Name, "--pid", strconv.Itoa(job.Process.Pid), "--suspend", "--file", j.file("third.ckpt"))
	waitEnded(job)
	j.mustRun(b, lockctl, "break", "job1")
	j.awaitFree(a)
	j.wantRefused(a, "is no longer kept for the job", lockctl, "restart", "--node", a.Name, "--file", j.file("third.ckpt"))
}

// waitEnded waits for the end of a job, and reaps its children. The test has inherited them,
// because it is the first process of its pid namespace. Afterwards their pids are free.
func waitEnded(job *shellRun) {
	_ = job.Wait()
	for err := error(nil); err != syscall.ECHILD; {
		_, err = syscall.Wait4(-job.Process.Pid, nil, 0, nil)
	}
}

// wantNoGaps fails unless the file contains the numbers 1, 2, 3 and so on, each exactly once.
func wantNoGaps(t *testing.T, file string) {
	t.Helper()
	text, err := os.ReadFile(file)
	must(t, err)
	for i, line := range strings.Fields(string(text)) {
		if line != strconv.Itoa(i+1) {
			t.Fatalf("line %d of the job's output is %q, want its line number", i+1, line)
		}
	}
}

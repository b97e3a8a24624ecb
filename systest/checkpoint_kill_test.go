package systest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// checkpointKillsEnv names the variable with the number of rounds in which a lockerd is killed
// while it saves a job. The default is small.
const checkpointKillsEnv = "SYSTEST_CHECKPOINTS_KILLED"

// proc has the fields of /proc/PID/stat that the tests need; see proc_pid_stat(5).
type proc struct {
	pid, parent int
	name, state string
	job         bool // a shell of the job, or a child that has not called execve yet
}

// reap reaps ended jobs and ended helpers of restarts, until the test ends. The test is the
// first process of its pid namespace, so it inherits them. Their pids must be free, since
// restored jobs get their old pids.
func (j *jobs) reap() {
	stop, done := make(chan struct{}), make(chan struct{})
	j.t.Cleanup(func() { close(stop); <-done })
	go func() {
		defer close(done)
		for {
			for _, p := range j.procs() {
				switch p.name {
				case "lockerd", "lockctl", "lockersh": // other code waits for these
					continue
				}
				if p.state == "Z" && p.parent == os.Getpid() {
					_, _ = syscall.Wait4(p.pid, nil, syscall.WNOHANG, nil)
				}
			}
			select {
			case <-stop:
				return
			case <-time.After(20 * time.Millisecond):
			}
		}
	}()
}

// procs lists all processes of this pid namespace.
func (j *jobs) procs() (all []proc) {
	stats, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, path := range stats {
		text, err := os.ReadFile(path)
		if err != nil {
			continue
		}
		open, end := strings.IndexByte(string(text), '('), strings.LastIndexByte(string(text), ')')
		fields := strings.Fields(string(text[end+1:]))
		pid, _ := strconv.Atoi(strings.TrimSpace(string(text[:open])))
		p := proc{pid: pid, name: string(text[open+1 : end]), state: fields[0]}
		p.parent, _ = strconv.Atoi(fields[1])
		argv, _ := os.ReadFile(filepath.Join(filepath.Dir(path), "cmdline"))
		p.job = p.state != "Z" && string(argv) == "sh\x00job\x00"
		all = append(all, p)
	}
	return all
}

// running lists the first process of each copy of the job, even if it is stopped.
func (j *jobs) running() (list []proc) {
	j.t.Helper()
	job := map[int]bool{}
	all := j.procs()
	for _, p := range all {
		job[p.pid] = p.job
	}
	for _, p := range all {
		if p.job && !job[p.parent] {
			list = append(list, p)
		}
	}
	return list
}

// isAbove reports whether pid is the process p, or the shepherd above its parent.
func (j *jobs) isAbove(pid int, p proc) bool {
	return pid == p.pid || slices.ContainsFunc(j.procs(), func(q proc) bool { return q.pid == p.parent && q.parent == pid })
}

// settled waits until one of two things is true: the job runs and has its lock, or the job is
// on disk and its lock is suspended. It fails if the job is gone, exists twice, or makes
// progress while its lock is suspended. Processes of a killed restart may remain for a moment,
// so settled waits for their end.
func (j *jobs) settled(by *farm.Node, file string) (suspended bool) {
	j.t.Helper()
	kept := -1 // the job's progress when its lock was first seen suspended
	testwait.Within(j.t, 90*time.Second, "the job to run or be on disk", func() error {
		there := j.running()
		if len(there) > 1 {
			j.t.Fatalf("the job runs more than once: %+v", there)
		}
		h := j.hold(by)
		if h == nil {
			j.t.Fatalf("the lock is free; these jobs run: %+v", there)
		}
		_, err := os.Stat(file)
		suspended = h.Suspended != nil
		switch {
		case suspended && h.Suspended.Ending:
			return errors.New("the lock is suspended, but the job is not known to have ended")
		}
		if n := j.count(); suspended && kept < 0 {
			kept = n
		} else if suspended && n > kept {
			j.t.Fatalf("the lock is suspended, but the job has counted on from %d to %d: %+v", kept, n, there)
		}
		switch {
		case suspended && len(there) > 0:
			return fmt.Errorf("the lock is suspended, but these jobs run: %+v", there)
		case suspended && err != nil:
			j.t.Fatalf("the lock is suspended, but the job's file is missing: %v", err)
		case suspended:
			return nil
		case len(there) == 0:
			return fmt.Errorf("no job runs, but process %d has the lock", h.PID)
		case !j.isAbove(h.PID, there[0]) || strings.ContainsAny(there[0].state, "Tt"):
			return fmt.Errorf("process %d has the lock, but the job is %+v", h.PID, there[0])
		}
		return nil
	})
	if !suspended {
		j.awaitProgress()
	}
	return suspended
}

// awaitExecutor waits until a node accepts checkpoint orders.
func (j *jobs) awaitExecutor(n, by *farm.Node) {
	j.t.Helper()
	testwait.Within(j.t, time.Minute, n.Name+" to carry out orders", func() error {
		out := j.shell(by).program(lockctl, "checkpoint", "--node", n.Name, "--pid", "4194000", "--file", j.file("none")).run().output()
		if !strings.Contains(out, "there is no process") {
			return errors.New(out)
		}
		return nil
	})
}

// killDuring gives an order to the node n, and kills n at a random moment, at most maxDelay later.
// lockctl runs on the host of the node called by.
func (j *jobs) killDuring(n, by *farm.Node, maxDelay time.Duration, argv ...string) {
	j.t.Helper()
	j.awaitExecutor(n, by)
	sh := shell{t: j.t, host: by, dir: j.dir, env: append(farm.Environ(), "LOCKERD_ADMIN="+by.Admin(), "LOCKERD_HTTP="+by.HTTP()), limit: 2 * time.Minute}
	order := sh.program(argv...).startPiped()
	time.Sleep(time.Duration(rand.Int64N(int64(maxDelay))))
	n.Kill()
	status := order.status()
	if status > 128 {
		j.t.Fatalf("%v: %v: %s", argv, order.ProcessState, order.output())
	}
	must(j.t, n.Start())
	ready(j.t, j.farm)
}

// TestCheckpointsKilled kills nodes while they save a job or restart it. Afterwards there are two
// allowed results. Either exactly one copy of the job runs and holds its lock, or it is on disk with
// its lock suspended, and can be restarted.
func TestCheckpointsKilled(t *testing.T) {
	needCRIU(t)
	rounds := number(checkpointKillsEnv, 3)
	if !inside(t, syscall.CLONE_NEWPID|syscall.CLONE_NEWNS|syscall.CLONE_NEWNET|syscall.CLONE_NEWUTS) {
		return
	}
	j := newJobs(t)
	j.reap()
	nodes := j.farm.Nodes
	other := func(n *farm.Node) *farm.Node {
		for {
			if m := nodes[rand.IntN(len(nodes))]; m != n {
				return m
			}
		}
	}
	at := nodes[rand.IntN(len(nodes))]
	first := j.startJob(at, "sh", "job")
	j.awaitProgress()
	j.mustRun(at, lockersh, "--lock", "job1", "--for", strconv.Itoa(first.Process.Pid))

	// First measure how long each order takes without a kill.
	file := j.file("first.ckpt")
	save := func(n *farm.Node, file string) []string {
		return []string{lockctl, "checkpoint", "--node", n.Name, "--lock", "job1", "--suspend", "--file", file}
	}
	start := func(n *farm.Node, file string) []string {
		return []string{lockctl, "restart", "--node", n.Name, "--file", file}
	}
	j.awaitExecutor(at, at)
	began := time.Now()
	j.mustRun(at, save(at, file)...)
	saving := time.Since(began)
	if !j.settled(at, file) {
		t.Fatal("the lock is not suspended after checkpoint --suspend")
	}
	at = other(at)
	j.awaitExecutor(at, at)
	began = time.Now()
	j.mustRun(at, start(at, file)...)
	starting := time.Since(began)
	j.settled(at, file)

	outcome := map[string]int{}
	for i := range rounds {
		file := j.file(fmt.Sprintf("%d.ckpt", i))
		by := other(at)
		j.killDuring(at, by, saving*5/4, save(at, file)...)
		if !j.settled(by, file) {
			_, err := os.Stat(file)
			outcome[fmt.Sprintf("job runs on, file exists: %v", err == nil)]++
			if err == nil {
				// Check that the file is complete by trying to restart it. The refusal must name the job's
				// lock, which the node can only have read from the file.
				j.wantRefused(by, "is already running: it holds job1", start(by, file)...)
			}
			continue
		}
		outcome["suspended"]++
		at, by = by, other(by)
		saved := j.count()
		j.killDuring(at, by, starting*5/4, start(at, file)...)
		if j.settled(by, file) {
			outcome["restart failed"]++
			if n := j.count(); n != saved {
				t.Fatalf("a restart has failed, but the job has counted on from %d to %d", saved, n)
			}
			at = other(at)
			j.awaitExecutor(at, by)
			j.mustRun(by, start(at, file)...)
			if j.settled(by, file) {
				t.Fatal("the lock is still suspended after a successful restart")
			}
		} else {
			outcome["restarted"]++
		}
		// While the job runs, no node can restart it.
		for _, n := range []*farm.Node{at, by} {
			j.wantRefused(by, "is no longer kept for the job", start(n, file)...)
		}
	}
	t.Logf("%d rounds, a checkpoint takes %v and a restart %v: %v", rounds, saving.Round(time.Millisecond), starting.Round(time.Millisecond), outcome)

	must(t, os.WriteFile(j.file("stop"), nil, 0o644))
	j.awaitFree(at)
	testwait.Within(t, 30*time.Second, "nothing to be left beside the files", func() error {
		left, err := os.ReadDir(j.dir)
		must(t, err)
		for _, e := range left {
			if name := e.Name(); !strings.HasSuffix(name, ".ckpt") && !strings.HasSuffix(name, ".ckpt.status") && name != "job" && name != "out" && name != "said" && name != "stop" {
				return fmt.Errorf("the directory still has %s", name)
			}
		}
		return nil
	})
}

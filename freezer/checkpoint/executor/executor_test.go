package executor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// fakeLocks is a lock table. It records the calls of the executor.
type fakeLocks struct {
	holds   []Hold
	answers chan error  // results for Suspend
	id      string      // argument of the last Suspend
	ended   chan Hold   // arguments of Ended
	runs    chan uint64 // fences from Runs
}

var errRefused = errors.New("refused by the table")

func (f *fakeLocks) Holds(_ context.Context, lock string) (list []Hold, err error) {
	for _, h := range f.holds {
		if lock == "" && h.Here || lock == h.Locks[0] {
			list = append(list, h)
		}
	}
	return list, nil
}

func (f *fakeLocks) Suspend(_ context.Context, _ uint64, _, id string) error {
	f.id = id
	return <-f.answers
}

func (f *fakeLocks) Resume(context.Context, uint64, string, int) (fence uint64, e error) {
	return 0, errRefused
}
func (f *fakeLocks) Ended(_ context.Context, h Hold) error { f.ended <- h; return nil }

func (f *fakeLocks) Runs(_ context.Context, fence uint64, _ int) error { f.runs <- fence; return nil }

func (f *fakeLocks) Refused(err error) bool { return errors.Is(err, errRefused) }

// prepareOrder calls Prepare with a table that has the given holds. spec is a struct, or JSON
// text.
func prepareOrder(t *testing.T, action string, spec any, holds ...Hold) error {
	t.Helper()
	text, ok := spec.(string)
	if !ok {
		b, err := json.Marshal(spec)
		if err != nil {
			t.Fatal(err)
		}
		text = string(b)
	}
	x := New("", nil)
	defer x.Close()
	_, err := x.Prepare(t.Context(), 1, action, []byte(text), &fakeLocks{holds: holds})
	return err
}

// Prepare refuses these orders, and has changed nothing by then.
func TestPrepareRefusesInvalidOrders(t *testing.T) {
	dir := testenv.PrivateDir(t)
	file, there := filepath.Join(dir, "f"), filepath.Join(dir, "there")
	open := filepath.Join(dir, "open")
	if err := errors.Join(os.WriteFile(open, []byte("no context"), 0o600), os.Chmod(open, 0o666)); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(there, []byte("no context"), 0o600); err != nil {
		t.Fatal(err)
	}
	pipe := filepath.Join(dir, "pipe") // opening it would block, because there is no writer
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	me, idle := os.Getpid(), startSleep(t).Pid
	locks := []Hold{
		{Fence: 1, Locks: []string{"far"}, Host: "h2", PID: me},
		{Fence: 2, Locks: []string{"kept"}, Suspended: true, By: "root@h1", Context: "/c/1"},
		{Fence: 3, Locks: []string{"shared"}, PID: me, Here: true},
		{Fence: 4, Locks: []string{"shared"}, PID: me, Here: true},
		{Fence: 5, Locks: []string{"nobody"}, Owner: "ann", Here: true},
		{Fence: 6, Locks: []string{"past"}, PID: me, Start: 1, Here: true},
		{Fence: 7, Locks: []string{"over"}, PID: me, Here: true, Over: true},
	}
	for _, tt := range []struct {
		action string
		spec   any
		want   string
	}{
		{"thaw", "{}", `there is no action "thaw"`},
		{ActionCheckpoint, "{", "read the spec"},
		{ActionCheckpoint, `{"pids":1}`, "unknown field"},
		{ActionCheckpoint, "{} {}", "there is more text after its end"},
		{ActionCheckpoint, strings.Repeat(" ", maxSpec+1), "longer than"},
		{ActionCheckpoint, CheckpointSpec{File: file}, "either a process or a lock"},
		{ActionCheckpoint, CheckpointSpec{PID: me, Lock: "a", File: file}, "either a process or a lock"},
		{ActionCheckpoint, CheckpointSpec{PID: -1, File: file}, "-1 is not a process number"},
		{ActionCheckpoint, CheckpointSpec{PID: me}, "the name of the file is missing"},
		{ActionCheckpoint, CheckpointSpec{PID: me, File: "f"}, "give its absolute path"},
		{ActionCheckpoint, CheckpointSpec{PID: me, File: dir + "/../f"}, "give its absolute path"},
		{ActionCheckpoint, CheckpointSpec{PID: me, File: "/a\nb"}, "control characters"},
		{ActionCheckpoint, CheckpointSpec{PID: me, File: "/nowhere/f"}, "no directory /nowhere"},
		{ActionCheckpoint, CheckpointSpec{PID: me, File: file, After: "term"}, `not "term"`},
		{ActionCheckpoint, CheckpointSpec{PID: me, File: file, After: "run", Suspend: true}, "cannot run on"},
		{ActionCheckpoint, CheckpointSpec{PID: me, File: file, After: "stop", Suspend: true}, "cannot be stopped"},
		{ActionCheckpoint, CheckpointSpec{PID: me, File: there, Suspend: true}, "already exists"},
		{ActionCheckpoint, CheckpointSpec{PID: idle, File: file, Suspend: true}, "holds a lock that could be suspended"},
		{ActionCheckpoint, CheckpointSpec{PID: me, File: file, Suspend: true}, "also holds shared (process"},
		{ActionCheckpoint, CheckpointSpec{Lock: "free", File: file}, "the lock free is not held"},
		{ActionCheckpoint, CheckpointSpec{Lock: "far", File: file}, "of h2, which is another host"},
		{ActionCheckpoint, CheckpointSpec{Lock: "kept", File: file}, "already suspended, by root@h1: its job is in /c/1"},
		{ActionCheckpoint, CheckpointSpec{Lock: "shared", File: file}, "has 2 holders"},
		{ActionCheckpoint, CheckpointSpec{Lock: "over", File: file}, "before the last start of this host"},
		{ActionCheckpoint, CheckpointSpec{Lock: "nobody", File: file}, "does not know the process"},
		{ActionCheckpoint, CheckpointSpec{Lock: "past", File: file}, "another process has its number now"},
		{ActionCheckpoint, CheckpointSpec{PID: 1 << 30, File: file}, "there is no process"},
		{ActionRestart, RestartSpec{}, "the name of the file is missing"},
		{ActionRestart, RestartSpec{File: file}, "no such file"},
		{ActionRestart, RestartSpec{File: there}, there},
		{ActionRestart, RestartSpec{File: open}, `run "chmod go-w ` + open + `", or use --trust`},
		{ActionRestart, RestartSpec{File: open, Trust: true}, "it is not a context file"},
		{ActionRestart, RestartSpec{File: pipe}, "is not a regular file"},
		{ActionRestart, RestartSpec{File: dir}, "is not a regular file"},
		{ActionRestart, RestartSpec{File: there, Relocations: make([]checkpoint.Relocation, 17)}, "at most 16"},
	} {
		err := prepareOrder(t, tt.action, tt.spec, locks...)
		if err == nil || !strings.Contains(err.Error(), tt.want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%s %+v: got error %v, want one line with %q", tt.action, tt.spec, err, tt.want)
		}
	}
}

// startShell starts a shell with the given name (argv[0]). Its program file is named lockersh.
// The shell has a child that sleeps. Both are killed at the end of the test.
func startShell(t *testing.T, name string) (pid, child int) {
	t.Helper()
	shell, err := os.ReadFile("/bin/sh")
	path := filepath.Join(t.TempDir(), "lockersh")
	if err == nil {
		err = os.WriteFile(path, shell, 0o755)
	}
	if err != nil {
		t.Fatal(err)
	}
	c := exec.Command(path, "-c", "sleep 1000 & echo $!; wait")
	c.Args[0] = name
	out, err := c.StdoutPipe()
	if err == nil {
		err = c.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = c.Process.Kill()
		_ = c.Wait()
	})
	if _, err := fmt.Fscan(out, &child); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Kill(child, syscall.SIGKILL) })
	patiently.Until(t, "the child to execute sleep", func() bool { return procfs.Of(child).Argv0() == "sleep" })
	return c.Process.Pid, child
}

// A job under two lockersh processes has two holds. Only one can be kept for it, so Prepare
// refuses to suspend either.
func TestJobWithTwoLocksIsRefused(t *testing.T) {
	inner, job := startShell(t, "lockersh")
	holds := []Hold{
		{Fence: 1, Locks: []string{"a"}, PID: inner, Here: true}, // the outer lockersh holds it for the inner one
		{Fence: 2, Locks: []string{"b"}, PID: job, Here: true},
	}
	for lock, other := range map[string]string{"a": "also holds b (process", "b": "also holds a (process"} {
		err := prepareOrder(t, ActionCheckpoint, CheckpointSpec{Lock: lock, File: filepath.Join(t.TempDir(), "f"), Suspend: true}, holds...)
		if err == nil || !strings.Contains(err.Error(), other) || !strings.Contains(err.Error(), "beside "+lock+": only one hold can be kept for a job; release") {
			t.Errorf("checkpoint by the lock %s: got error %v, want one that names the other lock", lock, err)
		}
	}
}

// A command of lockersh inherits a connection, and so cannot be checkpointed. The error advises
// --checkpointable, unless lockersh was started with it. It also names the options that lockersh
// refuses together with --checkpointable.
func TestErrorAdvisesCheckpointableOption(t *testing.T) {
	refused := fmt.Errorf("checkpoint: %w", syscall.ENOTCONN)
	_, plain := startShell(t, "/usr/bin/lockersh")
	_, checkpointable := startShell(t, batch.Name)
	for _, tt := range []struct {
		pid  int
		err  error
		want string
	}{
		{plain, refused, "start the job with lockersh --checkpointable, and without --wait-all or --reentrant"},
		{plain, syscall.EBUSY, "busy"},
		{checkpointable, refused, "use cr_checkpoint"},
		{os.Getpid(), refused, "use cr_checkpoint"},
	} {
		if err := explainConnection(tt.err, tt.pid); !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%v for process %d: got %v, want %q", tt.err, tt.pid, err, tt.want)
		}
	}
}

// A job that had a lock can be restarted only if the table still keeps that lock for its file.
func TestRestartNeedsTheSuspendedLock(t *testing.T) {
	m := &checkpoint.Manifest{ID: "x", Locks: []checkpoint.Lock{{Name: "a", Fence: 3}, {Name: "b", Fence: 3}}}
	older := &checkpoint.Manifest{ID: "w", Locks: m.Locks}
	onDisk := Hold{Fence: 3, Locks: []string{"a", "b"}, Host: "h", PID: 7, Suspended: true, Context: "/c/x", ContextID: "x", Job: 3, Ended: true}
	again, ending, other := onDisk, onDisk, onDisk
	again.Fence, other.Fence, other.Job, ending.Ended = 5, 5, 5, false
	for _, tt := range []struct {
		name  string
		m     *checkpoint.Manifest
		lock  string
		holds []Hold
		want  string // part of the error; "": the hold of job 3; "-": no hold and no error
	}{
		{"job without a lock", &checkpoint.Manifest{}, "", nil, "-"},
		{"job without a lock, and the order names one", &checkpoint.Manifest{}, "a", nil, "had no lock"},
		{"lock kept", m, "", []Hold{onDisk}, ""},
		{"lock kept, and named by the order", m, "b", []Hold{onDisk}, ""},
		{"lock kept again after a failed restart", m, "", []Hold{again}, ""},
		{"lock kept, but the old job may still run", m, "", []Hold{ending}, "does not know whether the job in /c, process 7 of h, has ended"},
		{"lock kept for a later file", older, "", []Hold{onDisk}, "a is kept for the checkpoint /c/x, and /c is another checkpoint of the same job"},
		{"lock kept for a later file, and the old job may still run", older, "", []Hold{ending}, "is kept for the checkpoint /c/x"},
		{"the order names another lock", m, "c", nil, "had the lock a, not c"},
		{"the old job still has the lock", m, "", []Hold{{Fence: 3, Locks: []string{"a"}, PID: 7, Host: "h"}}, "is already running: it holds a, with fence 3, as process 7 of h"},
		{"another hold has the lock", m, "", []Hold{{Fence: 4, Locks: []string{"a"}, Owner: "x"}}, "is no longer kept for the job in /c (fence 3): it is held by x, with fence 4"},
		{"the lock is free", m, "", nil, "the hold with fence 3 has ended"},
		{"lock kept for another job", m, "", []Hold{other}, "is no longer kept"},
	} {
		h, err := findSuspended(t.Context(), tt.m, RestartSpec{File: "/c", Lock: tt.lock}, &fakeLocks{holds: tt.holds})
		switch {
		case tt.want == "" && (err != nil || h == nil || h.Job != 3),
			tt.want == "-" && (err != nil || h != nil),
			len(tt.want) > 1 && (err == nil || !strings.Contains(err.Error(), tt.want)):
			t.Errorf("%s: got %+v, error %v; want %q", tt.name, h, err, tt.want)
		}
	}
}

// startSleep starts a process that sleeps until the end of the test.
func startSleep(t *testing.T) *os.Process {
	t.Helper()
	c := exec.Command("sleep", "1000")
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = c.Process.Kill()
		_, _ = c.Process.Wait()
	})
	return c.Process
}

// manifestProcess returns the entry that a manifest has for a process.
func manifestProcess(t *testing.T, pid int) checkpoint.Process {
	t.Helper()
	start, err := startOf(pid)
	if err != nil {
		t.Fatal(err)
	}
	return checkpoint.Process{PID: pid, Start: start}
}

// If the table suspends the lock, the job ends, even if the answer comes late. If the table
// refuses, the job runs on, and its file is removed.
func TestSuspendActsOnTheTablesAnswer(t *testing.T) {
	job := startSleep(t)
	m := &checkpoint.Manifest{ID: "x", Processes: []checkpoint.Process{
		manifestProcess(t, job.Pid), {PID: os.Getpid(), Start: 1}, // a process that has ended; we have its pid now
	}}
	file := filepath.Join(t.TempDir(), "f")
	x, locks := New("", nil), &fakeLocks{answers: make(chan error, 1), ended: make(chan Hold, 1)}
	defer x.Close()
	suspend := func(ctx context.Context) error {
		if err := os.WriteFile(file, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		return x.suspend(ctx, &suspension{order: 1, locks: locks, hold: &Hold{Fence: 3, Locks: []string{"a"}}, file: file, manifest: m})
	}
	there := func() bool { _, err := os.Stat(file); return err == nil }

	locks.answers <- nil
	if err := suspend(t.Context()); err != nil || !there() || locks.id != "x" {
		t.Errorf("suspended: got error %v, file exists %v, id %q; want none, true, %q", err, there(), locks.id, "x")
	}
	locks.answers <- errRefused
	if err := suspend(t.Context()); err == nil || there() {
		t.Errorf("refused: got error %v, file exists %v; want an error, false", err, there())
	}
	locks.answers <- errors.New("no answer")
	if err := suspend(t.Context()); err == nil || !strings.Contains(err.Error(), "the job will be ended") || !there() {
		t.Errorf("no answer: got error %v, file exists %v; want a warning that the job may be ended, and the file kept", err, there())
	}
	locks.holds = []Hold{{Fence: 3, Locks: []string{"a"}, PID: job.Pid, Here: true}, {Fence: 4, Locks: []string{"b"}, PID: job.Pid, Here: true}}
	if err := suspend(t.Context()); err == nil || !strings.Contains(err.Error(), "also holds b") || there() {
		t.Errorf("job with a second lock: got error %v, file exists %v; want an error that names the lock b, and the file removed", err, there())
	}
	locks.holds = nil
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := suspend(ctx); err == nil || !strings.Contains(err.Error(), "has not answered") || !there() {
		t.Errorf("order ended before the answer: got error %v, file exists %v; want an error about the missing answer, and the file kept", err, there())
	}
	if state := stateOf(job.Pid); state == 0 || state == 'Z' {
		t.Fatal("the job was killed before its lock was suspended")
	}
	locks.answers <- nil
	if h := <-locks.ended; h.Fence != 3 || h.Context != file || h.ContextID != "x" {
		t.Errorf("Ended was called with %+v, want fence 3 and the file %s", h, file)
	}
	if state, err := job.Wait(); err != nil || state.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
		t.Errorf("after the suspension: got the end %v of the job, error %v; want a death by SIGKILL", state, err)
	}
}

// killJob kills the processes of the manifest, and also the processes that they have started
// after the checkpoint.
func TestKillJobKillsNewChildrenToo(t *testing.T) {
	pid, child := startShell(t, "sh")
	other, _ := startShell(t, "sh")
	m := &checkpoint.Manifest{Processes: []checkpoint.Process{manifestProcess(t, pid), {PID: other, Start: 1}}}
	if err := killJob(t.Context(), m); err != nil {
		t.Fatal(err)
	}
	for _, pid := range []int{pid, child} {
		if state := stateOf(pid); state != 0 && state != 'Z' {
			t.Errorf("process %d is in state %c, want it dead", pid, state)
		}
	}
	if there, run := jobState(other, 0); !there || !run {
		t.Errorf("another process with a pid of the manifest: got exists %v, runs %v; want true, true", there, run)
	}
}

// jobState distinguishes processes that run, are stopped or have ended, and other processes
// with the same pid. A stage is the process that restores a job and is its parent. It counts as
// stopped if the job is stopped.
func TestJobStateTellsRunningFromStopped(t *testing.T) {
	p := startSleep(t)
	start := manifestProcess(t, p.Pid).Start
	stage, below := startShell(t, checkpoint.StageName)
	plain, child := startShell(t, "sh")
	want := func(what string, pid int, start uint64, there, run bool) {
		t.Helper()
		if a, b := jobState(pid, start); a != there || b != run {
			t.Errorf("%s: got exists %v, runs %v; want %v, %v", what, a, b, there, run)
		}
	}
	want("running process", p.Pid, start, true, true)
	want("process without a known start time", p.Pid, 0, true, true)
	want("another process with that pid", p.Pid, start+1, false, false)
	want("stage of a running job", stage, 0, true, true)
	for _, pid := range []int{p.Pid, below, child} {
		if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
		patiently.Until(t, "the process to stop", func() bool { return stateOf(pid) == 'T' })
	}
	want("stopped process", p.Pid, start, true, false)
	want("stage of a stopped job", stage, 0, true, false)
	want("parent of a stopped process", plain, 0, true, true)
	_ = p.Kill()
	patiently.Until(t, "the process to end", func() bool { return stateOf(p.Pid) == 'Z' })
	want("zombie", p.Pid, start, false, false)
	_, _ = p.Wait()
	want("reaped process", p.Pid, start, false, false)
}

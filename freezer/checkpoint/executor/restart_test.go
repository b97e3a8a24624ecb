package executor

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/freezer/checkpoint/fencefile"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// If fileVariable is set, the test program begins to carry out one order, and then hangs.
// Without pidVariable, the order is a restart from that file. With pidVariable, it is a
// checkpoint of that process to the file. At the moment that momentVariable names, the program
// prints the job's pid and stops working. recordsVariable is the directory for the executor's
// records.
const (
	fileVariable    = "EXECUTOR_TEST_FILE"
	pidVariable     = "EXECUTOR_TEST_PID"
	momentVariable  = "EXECUTOR_TEST_MOMENT"
	recordsVariable = "EXECUTOR_TEST_RECORDS"
)

func TestMain(m *testing.M) {
	checkpoint.AtStage()
	AtParent()
	atWrapper()
	if os.Getenv(leaderlessVariable) != "" {
		runLeaderless()
	}
	if file := os.Getenv(fileVariable); file != "" {
		fmt.Println(runOrderAndHang(file, os.Getenv(momentVariable)))
		os.Exit(1)
	}
	// Make orphans our children, so that we can reap them and free their pids. In some
	// containers, the init process does not reap orphans.
	err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
	if err == nil {
		// This process may have inherited files that are open on another mount. CRIU would not
		// find that mount.
		err = unix.CloseRange(3, math.MaxInt32, unix.CLOSE_RANGE_CLOEXEC)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(testenv.Isolated(m).Run())
}

// runOrderAndHang carries out an order until the given moment, and then hangs. Each moment is
// a call to the table: "suspend", "resume" or "run".
func runOrderAndHang(file, moment string) error {
	hang := func(at string, pid int) {
		if at == moment {
			fmt.Println(pid)
			select {}
		}
	}
	locks := &suspendedLock{resume: func(pid int) { hang("resume", pid) }, run: func(pid int) { hang("run", pid) }}
	action, spec := ActionRestart, toJSON(RestartSpec{File: file, Trust: true})
	if pid, err := strconv.Atoi(os.Getenv(pidVariable)); err == nil {
		locks.suspend = func() { hang("suspend", pid) }
		locks.holds = []Hold{{Fence: 3, Locks: []string{lockName}, PID: pid, Here: true}}
		action, spec = ActionCheckpoint, toJSON(CheckpointSpec{File: file, PID: pid, Suspend: true})
	} else {
		m, err := inspect(file)
		if err != nil {
			return err
		}
		locks.id = m.ID
	}
	p, err := New(os.Getenv(recordsVariable), nil).Prepare(context.Background(), 1, action, spec, locks)
	if err == nil {
		_, err = p.Freeze(context.Background())
	}
	return err
}

func toJSON(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return b
}

// suspendedLock is a table with one suspended hold. The hold has fence 7. It is kept for a job
// that was saved under fence 3. Resume gives it the fence 8, or returns the error in the field
// refuse.
type suspendedLock struct {
	fakeLocks
	resume, run func(pid int) // called by Resume and Runs, if not nil
	suspend     func()
	refuse      error
}

func (l *suspendedLock) Holds(_ context.Context, lock string) ([]Hold, error) {
	if lock == "" {
		return l.holds, nil
	}
	return []Hold{{Fence: 7, Locks: []string{lockName}, Suspended: true, ContextID: l.id, Job: 3, Ended: true}}, nil
}

func (l *suspendedLock) Suspend(context.Context, uint64, string, string) error {
	l.suspend()
	return nil
}

func (l *suspendedLock) Resume(_ context.Context, _ uint64, _ string, pid int) (uint64, error) {
	if l.resume != nil {
		l.resume(pid)
	}
	return 8, l.refuse
}

func (l *suspendedLock) Runs(_ context.Context, fence uint64, pid int) error {
	if l.run != nil {
		l.run(pid)
	}
	if l.runs != nil {
		l.runs <- fence
	}
	return nil
}

var patiently = testwait.Pace{Limit: 3 * time.Minute, Every: 5 * time.Millisecond}

// counting is a job that appends to the file "out" all the time. The file's size shows whether
// it runs.
type counting struct {
	t    *testing.T
	dir  string
	file string // its context file
	pids []int
	id   string
}

// lockName is a lock that no other program uses. So its fence file is free, too.
var lockName = fmt.Sprintf("executor-test-%d", os.Getpid())

// needCRIU skips a test if we are not root, or if there is no CRIU. If LOCKERD_REQUIRE_CRIU is
// set, the test fails instead.
func needCRIU(t *testing.T) {
	t.Helper()
	skip := t.Skip
	if os.Getenv("LOCKERD_REQUIRE_CRIU") != "" {
		skip = t.Fatal
	}
	testenv.Slow(t)
	if os.Geteuid() != 0 {
		skip("only root can checkpoint processes")
	}
	if _, err := checkpoint.Find(t.Context()); err != nil {
		skip(err)
	}
}

// startCounting starts a job and checkpoints it to a file. Then the job gets the signal sig, if
// that is not 0.
func startCounting(t *testing.T, sig syscall.Signal, environ ...string) *counting {
	t.Helper()
	needCRIU(t)
	j := &counting{t: t, dir: t.TempDir()}
	j.file = filepath.Join(j.dir, "job.ckpt")
	c := exec.Command("sh", "-c", `test -z "$LOCKERSH_FENCE_FILE" || exec 9<"$LOCKERSH_FENCE_FILE"
		while :; do echo >>out; sleep 0.01; done`)
	c.Dir, c.Env, c.SysProcAttr = j.dir, append(os.Environ(), environ...), &syscall.SysProcAttr{Setsid: true}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	j.pids = []int{c.Process.Pid}
	t.Cleanup(j.kill)
	patiently.Until(t, "the job to begin", func() bool { return j.size() > 0 })
	r, err := checkpoint.Checkpoint(t.Context(), checkpoint.Order{
		Target: checkpoint.Tree(c.Process.Pid), File: j.file, Signal: sig, Locks: []checkpoint.Lock{{Name: lockName, Fence: 3}},
	})
	if err != nil {
		t.Fatal(err)
	}
	j.id = r.Manifest.ID
	for _, p := range r.Manifest.Processes {
		if p.PID != j.pids[0] {
			j.pids = append(j.pids, p.PID)
		}
	}
	if sig == syscall.SIGKILL {
		j.awaitEnd("the checkpoint")
	}
	return j
}

// size returns the size of the job's output.
func (j *counting) size() int64 {
	st, err := os.Stat(filepath.Join(j.dir, "out"))
	if err != nil {
		return 0
	}
	return st.Size()
}

// awaitProgress waits until the job has written more output.
func (j *counting) awaitProgress() {
	j.t.Helper()
	from := j.size()
	patiently.Until(j.t, "the job to write more output", func() bool { return j.size() > from })
}

// awaitEnd waits until all processes of the job have ended, so that their pids are free.
func (j *counting) awaitEnd(after string) {
	j.t.Helper()
	for _, pid := range append([]int{-j.pids[0]}, j.pids...) { // the group first
		patiently.Until(j.t, fmt.Sprintf("process %d to end after %s", pid, after), func() bool {
			_, _ = syscall.Wait4(pid, nil, syscall.WNOHANG, nil) // it may have become our child
			return syscall.Kill(pid, 0) == syscall.ESRCH
		})
	}
}

// kill kills the job's shell if it exists, and waits for the end of the job. The shell's
// children end by themselves, because they sleep only for a moment. The parent of a restarted
// job then writes the job's exit status to j.dir. So kill waits for the end of such parents
// too: otherwise the test could not remove the directory.
func (j *counting) kill() {
	j.t.Helper()
	if dir, err := os.Readlink(fmt.Sprintf("/proc/%d/cwd", j.pids[0])); err == nil && dir == j.dir { // the pid still belongs to the job's shell
		_ = syscall.Kill(j.pids[0], syscall.SIGKILL)
		j.awaitEnd("a kill")
	}
	patiently.Until(j.t, "the parents of restarted jobs to end", func() bool {
		ours := procfs.Self.Children() // orphans are our children
		return !slices.ContainsFunc(ours, func(pid int) bool { return procfs.Of(pid).Argv0() == parentName })
	})
}

// checkNotRun waits for the job's end, and fails the test if the job has written output.
func (j *counting) checkNotRun(since int64, how string) {
	j.t.Helper()
	j.awaitEnd(how)
	if n := j.size(); n != since {
		j.t.Fatalf("the job ran after %s: its output has %d bytes, want %d", how, n, since)
	}
}

// killRestartAt lets another process restart the job, and kills that process at the given
// moment.
func (j *counting) killRestartAt(moment string) {
	j.t.Helper()
	c := j.runOrderUpTo(fileVariable+"="+j.file, momentVariable+"="+moment)
	_ = c.Process.Kill()
	_ = c.Wait()
}

// runOrderUpTo lets another process carry out an order until a moment. See fileVariable.
func (j *counting) runOrderUpTo(environ ...string) *exec.Cmd {
	j.t.Helper()
	c := exec.Command("/proc/self/exe")
	c.Env = append(os.Environ(), environ...)
	c.Stderr = os.Stderr
	said, err := c.StdoutPipe()
	if err == nil {
		err = c.Start()
	}
	if err != nil {
		j.t.Fatal(err)
	}
	j.t.Cleanup(func() { _ = c.Process.Kill() })
	line, err := bufio.NewReader(said).ReadString('\n')
	if want := fmt.Sprintln(j.pids[0]); err != nil || line != want {
		j.t.Fatalf("the process that carries out the order printed %q, error %v; want the job's pid %s", line, err, want)
	}
	return c
}

// resumed returns the job's hold as it is in the table after Resume.
func (j *counting) resumed() Hold {
	j.t.Helper()
	return Hold{Fence: 8, Locks: []string{lockName}, PID: j.pids[0], Start: manifestProcess(j.t, j.pids[0]).Start, Here: true, Resumed: true}
}

// A job that was saved by its pid, and without --suspend, cannot be restarted without the locks
// that its processes held.
func TestJobSavedByItsPIDNeedsItsLock(t *testing.T) {
	j := startCounting(t, 0)
	locks := &fakeLocks{holds: []Hold{{Fence: 5, Locks: []string{"a"}, Host: "h", PID: j.pids[0], Here: true}}}
	x := New("", nil)
	defer x.Close()
	p, err := x.Prepare(t.Context(), 1, ActionCheckpoint, toJSON(CheckpointSpec{PID: j.pids[0], File: j.file}), locks)
	if err == nil {
		_, err = p.Freeze(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	restart := func(want string) {
		t.Helper()
		_, err := x.Prepare(t.Context(), 2, ActionRestart, toJSON(RestartSpec{File: j.file, Trust: true}), locks)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("restart: got error %v, want %q", err, want)
		}
	}
	restart("is already running: it holds a, with fence 5")
	locks.holds = nil
	restart("the lock a is no longer kept")
}

// The test aborts restarts while the job is stopped and its lock is requested. It kills the
// executor's process or the job's parent, ends the order, or lets the table refuse. The job
// must not run. The last restart succeeds.
func TestAbortedRestartNeverRunsTheJob(t *testing.T) {
	j := startCounting(t, syscall.SIGKILL)
	before := j.size()
	j.killRestartAt("resume")
	j.checkNotRun(before, "kill -9")

	x := New("", nil)
	defer x.Close()
	restart := func(ctx context.Context, locks *suspendedLock) (string, error) {
		locks.id, locks.runs = j.id, make(chan uint64, 1)
		p, err := x.Prepare(ctx, 1, ActionRestart, toJSON(RestartSpec{File: j.file, Trust: true}), locks)
		if err != nil {
			t.Fatal(err)
		}
		text, err := p.Freeze(ctx)
		if err != nil && len(locks.runs) != 0 {
			t.Error("Runs was called, though the restart failed: ", err)
		}
		return text, err
	}
	ctx, cancel := context.WithCancel(t.Context())
	granted := make(chan struct{})
	if text, err := restart(ctx, &suspendedLock{resume: func(int) { cancel(); <-granted }}); err == nil {
		t.Fatal("the restart succeeded after the end of the order: ", text)
	}
	close(granted) // the table's answer comes too late
	j.checkNotRun(before, "the end of the order")
	if text, err := restart(t.Context(), &suspendedLock{refuse: errRefused}); !errors.Is(err, errRefused) {
		t.Fatalf("restart refused by the table: got %q, error %v; want %v", text, err, errRefused)
	}
	j.checkNotRun(before, "a refusal")

	orphaned := &suspendedLock{resume: func(pid int) {
		if parent, err := parentOf(pid); err != nil || syscall.Kill(parent, syscall.SIGKILL) != nil {
			t.Errorf("cannot kill the job's parent %d: %v", parent, err)
		}
	}}
	if text, err := restart(t.Context(), orphaned); err == nil || !strings.Contains(err.Error(), "cannot start the restored job") {
		t.Fatalf("restart after the parent was killed: got %q, error %v; want that the restored job cannot be started", text, err)
	}
	j.checkNotRun(before, "the end of its parent")

	// Kill the parent while CRIU still restores the job.
	ctx, cancel = context.WithCancel(t.Context())
	defer cancel()
	go func() {
		for ctx.Err() == nil {
			ours := procfs.Self.Children()
			for _, pid := range ours {
				if syscall.Kill(j.pids[0], 0) == nil && procfs.Of(pid).Argv0() == parentName {
					_ = syscall.Kill(pid, syscall.SIGKILL)
					return
				}
			}
		}
	}()
	if text, err := restart(t.Context(), &suspendedLock{refuse: errRefused}); err == nil {
		t.Fatal("the restart succeeded, though the parent was killed: ", text)
	}
	cancel()
	j.checkNotRun(before, "the end of its parent while CRIU was at work")
	if left, err := filepath.Glob(filepath.Join(j.dir, ".checkpoint-*")); err != nil || len(left) > 0 {
		t.Errorf("the directories %v were not removed (%v)", left, err)
	}

	locks := &suspendedLock{}
	text, err := restart(t.Context(), locks)
	if err != nil || !strings.Contains(text, "is held, with fence 8") || <-locks.runs != 8 {
		t.Fatalf("last restart: got %q, error %v; want the lock with fence 8", text, err)
	}
	j.awaitProgress()
}

// The executor is killed after it has let the job run, but before it has told the table. The
// next executor finds the running job, and tells the table. If the job's parent is slow,
// Recover waits until the job runs.
func TestRecoverReportsARestartedJob(t *testing.T) {
	j := startCounting(t, syscall.SIGKILL)
	x := New("", func(text string, args ...any) { t.Error(text, args) })
	defer x.Close()
	j.killRestartAt("run")
	j.awaitProgress()
	locks := &suspendedLock{fakeLocks: fakeLocks{holds: []Hold{j.resumed()}, runs: make(chan uint64, 2)}}
	x.Recover(t.Context(), locks)
	if len(locks.runs) != 1 || <-locks.runs != 8 {
		t.Error("Recover did not call Runs once with fence 8")
	}
	j.awaitProgress()
	j.kill()

	p, err := startParent()
	if err != nil {
		t.Fatal(err)
	}
	parent := p.cmd.Process.Pid
	defer syscall.Kill(parent, syscall.SIGCONT)
	var made restored
	if err := p.ask(RestartSpec{File: j.file, Trust: true}, &made); err != nil || made.Failed != "" {
		t.Fatalf("restore the job: got %+v, error %v", made, err)
	}
	if err := syscall.Kill(parent, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	patiently.Until(t, "the job's parent to stop", func() bool { return stateOf(parent) == 'T' })
	// Send the last message that an executor sends before it is killed.
	if err := json.NewEncoder(p.socket).Encode(verdict{Run: true, Fence: 8}); err != nil {
		t.Fatal(err)
	}
	_ = p.socket.Close()
	before := j.size()
	var slow atomic.Bool
	slow.Store(true)
	locks = &suspendedLock{fakeLocks: fakeLocks{holds: []Hold{j.resumed()}, runs: make(chan uint64, 2)}, run: func(int) {
		if slow.Load() {
			t.Error("Runs was called before the job ran")
		}
	}}
	looked := make(chan struct{})
	recovered := make(chan struct{})
	go func() {
		defer close(recovered)
		x.reportIfRunning(t.Context(), locks, locks.holds[0]) // the first step of Recover
		close(looked)
		x.Recover(t.Context(), locks)
	}()
	<-looked
	if n := j.size(); n != before {
		t.Errorf("the job ran while its parent was stopped: its output has %d bytes, want %d", n, before)
	}
	slow.Store(false)
	if err := syscall.Kill(parent, syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	<-recovered
	if len(locks.runs) != 1 || <-locks.runs != 8 {
		t.Error("with a slow parent: Recover did not call Runs once with fence 8")
	}
	j.awaitProgress()
	j.kill()
	_ = p.cmd.Wait()
}

// The executor was killed after the table had suspended the lock, and the job still runs.
// Recover kills the job, but only if the file certainly belongs to it.
func TestRecoverEndsAJobWithASuspendedLock(t *testing.T) {
	j := startCounting(t, 0)
	shared := j.file + ".shared"
	text, err := os.ReadFile(j.file)
	if err == nil {
		err = errors.Join(os.WriteFile(shared, text, 0o600), os.Chmod(shared, 0o622))
	}
	if err != nil {
		t.Fatal(err)
	}
	var said []string
	x := New("", func(text string, args ...any) { said = append(said, fmt.Sprint(text, args)) })
	defer x.Close()
	suspended := Hold{Fence: 3, Locks: []string{lockName}, Job: 3, Suspended: true, PID: j.pids[0], Here: true, Context: j.file, ContextID: j.id}
	recovered := func(change func(*Hold)) (ended int) {
		h := suspended
		change(&h)
		locks := &fakeLocks{holds: []Hold{h}, ended: make(chan Hold, 1)}
		said = nil
		x.Recover(t.Context(), locks)
		return len(locks.ended)
	}
	for what, change := range map[string]func(*Hold){
		"missing file":            func(h *Hold) { h.Context += ".gone" },
		"file writable by others": func(h *Hold) { h.Context = shared },
		"file with another id":    func(h *Hold) { h.ContextID = "x" },
		"file of another hold":    func(h *Hold) { h.Job = 4 },
	} {
		if n := recovered(change); n != 0 || len(said) != 1 || !strings.Contains(said[0], "break the lock") {
			t.Errorf("%s: got %d ended jobs and the log %q; want 0, and one message with advice", what, n, said)
		}
	}
	if n := recovered(func(h *Hold) { h.Ended = true }); n+len(said) != 0 {
		t.Errorf("job that has ended: got %d ended jobs and the log %q; want 0 and no message", n, said)
	}
	if n := recovered(func(h *Hold) { h.Over, h.Context = true, "/gone" }); n != 1 || len(said) != 0 {
		t.Errorf("job of an earlier boot: got %d ended jobs and the log %q; want 1 and no message", n, said)
	}
	j.awaitProgress()
	if n := recovered(func(*Hold) {}); n != 1 || len(said) != 0 {
		t.Fatalf("running job: got %d ended jobs and the log %q; want 1 and no message", n, said)
	}
	j.awaitEnd("Recover")
}

// The test kills an executor during a checkpoint, and also the shell that would remove its
// private directory. The next executor removes the directory. It keeps a directory that is in
// use.
func TestRecoverRemovesFilesOfAKilledCheckpoint(t *testing.T) {
	j := startCounting(t, 0)
	records := t.TempDir()
	c := j.runOrderUpTo(fileVariable+"="+j.file+".more", pidVariable+"="+strconv.Itoa(j.pids[0]), momentVariable+"=suspend", recordsVariable+"="+records)
	shells := procfs.Of(c.Process.Pid).Children()
	if len(shells) != 1 {
		t.Fatalf("got the child processes %v, want one", shells)
	}
	_ = syscall.Kill(-shells[0], syscall.SIGKILL) // kill the shell first, or it removes the directory
	_ = c.Process.Kill()
	_ = c.Wait()
	patiently.Until(t, "the shell and CRIU to end", func() bool {
		_, _ = syscall.Wait4(-shells[0], nil, syscall.WNOHANG, nil) // orphans are our children
		return syscall.Kill(-shells[0], 0) == syscall.ESRCH
	})
	left := func() int {
		t.Helper()
		list, err := filepath.Glob(filepath.Join(j.dir, ".checkpoint-*"))
		if err != nil {
			t.Fatal(err)
		}
		return len(list)
	}
	if n := left(); n != 1 {
		t.Fatalf("got %d private directories after the kill, want 1", n)
	}
	used := filepath.Join(j.dir, ".checkpoint-used")
	if err := os.Mkdir(used, 0o700); err != nil {
		t.Fatal(err)
	}
	lock, err := os.Create(filepath.Join(used, "lock"))
	if err == nil {
		defer lock.Close()
		err = unix.Flock(int(lock.Fd()), unix.LOCK_SH)
	}
	if err != nil {
		t.Fatal(err)
	}
	x := New(records, nil)
	x.Recover(t.Context(), &fakeLocks{})
	_ = x.Close() // waits for the background work
	if _, err := os.Stat(used); err != nil || left() != 1 {
		t.Errorf("got %d private directories after Recover, want only the one in use (%v)", left(), err)
	}
	if again := listRecords(records); len(again) != 0 {
		t.Errorf("got the records %q after Recover, want none", again)
	}
}

// The job's environment names the fence file of another lock. A restart leaves that file alone.
func TestFenceFileOfAnotherLockIsUntouched(t *testing.T) {
	testenv.NeedRoot(t, "only root can create fence files")
	other := fencefile.Path(lockName + "-other")
	if err := fencefile.Replace(other, 5); err != nil {
		t.Fatal(err)
	}
	defer os.Remove(other)
	j := startCounting(t, syscall.SIGKILL, fencefile.Variable+"="+other)
	x := New("", nil)
	defer x.Close()
	p, err := x.Prepare(t.Context(), 1, ActionRestart, toJSON(RestartSpec{File: j.file, Trust: true}), &suspendedLock{fakeLocks: fakeLocks{id: j.id}})
	if err == nil {
		_, err = p.Freeze(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	j.awaitProgress()
	if text, err := os.ReadFile(other); err != nil || string(text) != fmt.Sprintf("%20d\n", 5) {
		t.Errorf("got the fence %q of the other lock, error %v; want 5", text, err)
	}
}

// In its new pid namespace, a restarted job has its old pid. In our namespace, the job's parent
// can have the same pid. placeFenceOf must still read the job's environment, not the parent's.
func TestFenceFileIsFoundIfTheParentHasTheJobsPID(t *testing.T) {
	testenv.NeedRoot(t, "only root can create fence files")
	path := fencefile.Path(lockName)
	defer os.Remove(path)
	parent := exec.Command("sh", "-c", fencefile.Variable+`="$0" cat; exit`, path)
	stdin, err := parent.StdinPipe()
	if err == nil {
		err = parent.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		stdin.Close() // ends cat, and then the shell
		_ = parent.Wait()
	}()
	patiently.Until(t, "the job to begin", func() bool {
		all := procfs.Of(parent.Process.Pid).Children()
		if len(all) == 0 {
			return false
		}
		named, _ := fenceFile(all[0])
		return named == path
	})
	job := &checkpoint.Job{Manifest: &checkpoint.Manifest{Root: parent.Process.Pid, Locks: []checkpoint.Lock{{Name: lockName}}}}
	if got, err := placeFenceOf(job, true); got != path || err != nil {
		t.Errorf("got the fence file %q, error %v; want %q", got, err, path)
	}
}

func TestJobDoesNotRunWithItsOldFence(t *testing.T) {
	testenv.NeedRoot(t, "only root can create fence files")
	path := fencefile.Path(lockName)
	if err := fencefile.Replace(path, 3); err != nil {
		t.Fatal(err)
	}
	defer os.Remove(path)
	j := startCounting(t, syscall.SIGKILL, fencefile.Variable+"="+path)
	before := j.size()
	x := New("", nil)
	defer x.Close()
	// The restart has already made sure that the file exists. The test removes it after that,
	// so the new fence cannot be written.
	locks := &suspendedLock{fakeLocks: fakeLocks{id: j.id}, resume: func(int) { _ = os.Remove(path) }}
	p, err := x.Prepare(t.Context(), 1, ActionRestart, toJSON(RestartSpec{File: j.file, Trust: true}), locks)
	if err != nil {
		t.Fatal(err)
	}
	if _, err = p.Freeze(t.Context()); err == nil || !strings.Contains(err.Error(), "tell the job its fence") {
		t.Errorf("got error %v, want one about the fence", err)
	}
	j.awaitEnd("the restart")
	if n := j.size(); n != before {
		t.Errorf("the job ran: its output has %d bytes, want %d", n, before)
	}
}

// A checkpoint waits while the job's fence file is locked. If the fence file is missing, a
// restart creates it again, and writes the new fence to it.
func TestJobIsNotSavedWhileItLocksItsFenceFile(t *testing.T) {
	testenv.NeedRoot(t, "only root can create fence files")
	path := fencefile.Path(lockName)
	if err := fencefile.Place(path); err != nil {
		t.Fatal(err)
	}
	defer os.Remove(path)
	j := startCounting(t, 0, fencefile.Variable+"="+path)
	x := New("", nil)
	defer x.Close()
	save := func(limit time.Duration) error {
		p, err := x.Prepare(t.Context(), 1, ActionCheckpoint, toJSON(CheckpointSpec{PID: j.pids[0], File: j.file + ".more", After: "kill"}), &fakeLocks{})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		_, err = p.Freeze(ctx)
		return err
	}
	locked, err := os.Open(path)
	if err == nil {
		err = unix.Flock(int(locked.Fd()), unix.LOCK_EX)
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := save(time.Second); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("checkpoint while the fence file is locked: got error %v, want %v", err, context.DeadlineExceeded)
	}
	j.awaitProgress()
	_ = locked.Close()
	late, err := x.Prepare(t.Context(), 3, ActionCheckpoint, toJSON(CheckpointSpec{PID: j.pids[0], File: j.file + ".late"}), &fakeLocks{})
	if err != nil {
		t.Fatal(err)
	}
	if err := save(time.Minute); err != nil {
		t.Fatal(err)
	}
	j.awaitEnd("its checkpoint")
	if _, err := late.Freeze(t.Context()); err == nil || !strings.Contains(err.Error(), "has ended") {
		t.Errorf("checkpoint of a job that has ended since Prepare: got error %v, want that it has ended", err)
	}

	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	locks := &suspendedLock{fakeLocks: fakeLocks{id: j.id}}
	p, err := x.Prepare(t.Context(), 2, ActionRestart, toJSON(RestartSpec{File: j.file, Trust: true}), locks)
	if err == nil {
		_, err = p.Freeze(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	j.awaitProgress()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/fd/9", j.pids[0]))
	if err != nil || string(text) != fmt.Sprintf("%20d\n", 8) {
		t.Errorf("got the fence %q in the restarted job, error %v; want 8", text, err)
	}
	here, e := os.Stat(path)
	open, err := os.Stat(fmt.Sprintf("/proc/%d/fd/9", j.pids[0]))
	if e != nil || err != nil || !os.SameFile(here, open) {
		t.Errorf("the job has another file open than %s (%v, %v)", path, e, err)
	}
}

// The exit status of a restarted job is in a file beside the context file. A restart removes
// the status of the earlier run. After the job's end, the executor closes its socket to the parent.
func TestStatusOfARestartedJobIsInAFile(t *testing.T) {
	j := startCounting(t, syscall.SIGKILL)
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // the garbage collector would close a forgotten socket
	before := openSockets()
	if err := os.WriteFile(j.file+".status", []byte("0\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	x := New("", nil)
	defer x.Close()
	locks := &suspendedLock{run: func(int) {
		if _, err := os.Stat(j.file + ".status"); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("the status of the earlier run was not removed (%v)", err)
		}
	}}
	locks.id = j.id
	p, err := x.Prepare(t.Context(), 1, ActionRestart, toJSON(RestartSpec{File: j.file, Trust: true}), locks)
	if err != nil {
		t.Fatal(err)
	}
	if text, err := p.Freeze(t.Context()); err != nil || !strings.Contains(text, "the job's exit status will be in "+j.file+".status") {
		t.Fatalf("restart: got %q, error %v; want a text that names the status file", text, err)
	}
	if err := syscall.Kill(j.pids[0], syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	patiently.Until(t, "the status 143 in the file", func() bool {
		text, err := os.ReadFile(j.file + ".status")
		return err == nil && string(text) == "143\n"
	})
	x.work.Wait()
	for _, socket := range openSockets() {
		if !slices.Contains(before, socket) {
			t.Errorf("%s is still open after the job's end", socket)
		}
	}
}

// openSockets returns the sockets of this process, as /proc names them.
func openSockets() (sockets []string) {
	paths, _ := filepath.Glob("/proc/self/fd/*")
	for _, path := range paths {
		if link, _ := os.Readlink(path); strings.HasPrefix(link, "socket:") {
			sockets = append(sockets, link)
		}
	}
	return sockets
}

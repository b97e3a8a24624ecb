package freezer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"golang.org/x/sys/unix"
)

// logbook keeps what an executor logs.
type logbook struct {
	mu    sync.Mutex
	lines []string
}

func (l *logbook) log(text string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, fmt.Sprintln(append([]any{text}, args...)...))
}

func (l *logbook) has(text string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Contains(strings.Join(l.lines, ""), text)
}

// newExecutor starts an executor for processes and file systems, and closes it at the end of
// the test.
func newExecutor(tb testing.TB, change func(*ExecutorConfig)) (*Executor, *logbook) {
	tb.Helper()
	var l logbook
	c := ExecutorConfig{Procs: true, FS: true, Log: l.log}
	if change != nil {
		change(&c)
	}
	x, err := NewExecutor(c)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if err := x.Close(); err != nil {
			tb.Error(err)
		}
	})
	return x, &l
}

func fsSpec(points ...string) string {
	return string(must(json.Marshal(map[string][]string{"mounts": points})))
}

func treeSpec(pid int) string {
	return fmt.Sprintf(`{"targets":[{"kind":"tree","pids":[%d]}]}`, pid)
}

// prepareAndFreeze carries out an order. An error ends the test.
func prepareAndFreeze(tb testing.TB, x *Executor, action, spec string, timeout time.Duration) (*Prepared, string) {
	tb.Helper()
	p, err := x.Prepare(tb.Context(), 7, action, []byte(spec), timeout, 0)
	if err != nil {
		tb.Fatalf("prepare %s: %v", spec, err)
	}
	text, err := p.Freeze(tb.Context())
	if err != nil {
		tb.Fatalf("freeze %s: %v", spec, err)
	}
	return p, text
}

// Prepare refuses an order that would fail. Then nothing is frozen, and the order's guard ends.
func TestExecutorRefusesBeforeFreezing(t *testing.T) {
	needIsolation(t)
	point, mine, held, byOthers := newFS(t, "ext4"), newFS(t, "ext4"), newFS(t, "ext4"), newFS(t, "xfs")
	memory := t.TempDir()
	if err := unix.Mount("tmpfs", memory, "tmpfs", 0, ""); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(memory, 0) })
	log, err := os.Create(filepath.Join(mine, "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	if _, err := FreezeFS(t.Context(), held, time.Minute); err != nil {
		t.Fatal(err)
	}
	f, err := openFS(must(procfs.Self.Mounts()), byOthers)
	if err != nil {
		t.Fatal(err)
	}
	defer f.close()
	if err := f.ioctl(fifreeze); err != nil {
		t.Fatal(err)
	}
	x, _ := newExecutor(t, func(c *ExecutorConfig) { c.Protect = []string{"/run"} })
	onlyFS, _ := newExecutor(t, func(c *ExecutorConfig) { c.Procs = false })
	onlyProcs, _ := newExecutor(t, func(c *ExecutorConfig) { c.FS = false })
	others := len(guardPIDs(t))
	for _, c := range []struct {
		x      *Executor
		action string
		spec   string
		want   error
	}{
		{onlyFS, ActionFreeze, treeSpec(os.Getpid()), ErrOff},
		{onlyProcs, ActionFSFreeze, fsSpec(point), ErrOff},
		{x, "melt", `{}`, ErrOrder},
		{x, ActionFreeze, ``, ErrOrder},
		{x, ActionFreeze, `{}`, ErrOrder},
		{x, ActionFreeze, `{"targets":[{"kind":"machine"}],"more":1}`, ErrOrder},
		{x, ActionFreeze, `{"targets":[{"kind":"machine","more":1}]}`, ErrOrder},
		{x, ActionFreeze, `{"targets":[{"kind":"machine"}]} {}`, ErrOrder},
		{x, ActionFreeze, `{"targets":[{"kind":"machine"}],"patience_ms":-1}`, ErrOrder},
		{x, ActionFreeze, `{"targets":[{"kind":"filesystem","path":"` + point + `"}]}`, ErrOrder},
		{x, ActionFreeze, treeSpec(4_000_000), ErrNoTarget},
		{x, ActionFreeze, `{"targets":[{"kind":"cgroup","path":"/run"}]}`, ErrNoTarget},
		{x, ActionFreeze, fmt.Sprintf(`{"targets":[{"kind":"processes","pids":[%d]}]}`, os.Getpid()), ErrSelf},
		{x, ActionFSFreeze, `{"mounts":[]}`, ErrOrder},
		{x, ActionFSFreeze, fsSpec("relative"), ErrOrder},
		{x, ActionFSFreeze, `{"mounts":["` + strings.Repeat("/a", maxSpec) + `"]}`, ErrOrder},
		{x, ActionFSFreeze, fsSpec(point, point+"/lost+found"), ErrNotMounted},
		{x, ActionFSFreeze, fsSpec(point, memory), ErrNotSupported},
		{x, ActionFSFreeze, fsSpec(point, "/"), ErrProtected},
		{x, ActionFSFreeze, fsSpec(point, mine), ErrProtected}, // this process writes to a file there
		{x, ActionFSFreeze, fsSpec(point, held), ErrAlreadyFrozen},
		{x, ActionFSFreeze, fsSpec(point, byOthers), ErrAlreadyFrozen},
	} {
		p, err := c.x.Prepare(t.Context(), 1, c.action, []byte(c.spec), time.Minute, 0)
		if !errors.Is(err, c.want) {
			t.Errorf("%s %.60s: got %v, want %v", c.action, c.spec, err, c.want)
		}
		if err == nil {
			_ = p.Thaw()
		} else if strings.Contains(err.Error(), "\n") {
			t.Errorf("%s %.60s: the error is %q, want one line", c.action, c.spec, err)
		}
		testwait.Until(t, "the end of the guard", func() bool { return len(guardPIDs(t)) == others })
	}
	if frozenFS(t, point) {
		t.Error("a refused order has frozen the file system")
	}
	if _, err := NewExecutor(ExecutorConfig{FS: true, Dir: "/etc"}); err == nil {
		t.Error("a directory for journals on a disk is accepted")
	}
}

func TestExecutorIsOffByDefault(t *testing.T) {
	x, err := NewExecutor(ExecutorConfig{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := x.Prepare(t.Context(), 1, ActionFreeze, nil, 0, 0); !errors.Is(err, ErrOff) || !strings.Contains(err.Error(), "--executors procs") {
		t.Errorf("got %v, want %v and the option --executors procs", err, ErrOff)
	}
	if err := x.Close(); err != nil {
		t.Error(err)
	}
}

// Cause and Err give the reason for each way in which a freeze can end.
func TestExecutorReportsTheCauseOfAThaw(t *testing.T) {
	needIsolation(t)
	point := newFS(t, "ext4")
	v := startTreeOfFour(t)
	x, _ := newExecutor(t, nil)
	for _, c := range []struct {
		name         string
		action, spec string
		timeout      time.Duration
		text         string
		end          func(*Prepared)
		cause        string
		err          error
	}{
		{
			"thaw", ActionFreeze, treeSpec(v.pid()), time.Minute, "4 processes",
			func(p *Prepared) { _ = p.Thaw() },
			CauseAsked, nil,
		},
		{
			"thaw of a file system", ActionFSFreeze, fsSpec(point), time.Minute, "file system " + point,
			func(p *Prepared) { _ = p.Thaw() },
			CauseAsked, nil,
		},
		{
			"deadline", ActionFreeze, treeSpec(v.pid()), 2 * time.Second, "4 processes",
			func(*Prepared) {},
			CauseDeadline, ErrDeadline,
		},
		{
			"guard killed", ActionFSFreeze, fsSpec(point), -1, "file system " + point,
			func(p *Prepared) { _ = syscall.Kill(must(p.guard.State()).Guard, syscall.SIGKILL) },
			CauseGuard, ErrGuardLost,
		},
		{
			"guard terminated", ActionFreeze, treeSpec(v.pid()), -1, "4 processes",
			func(p *Prepared) { _ = syscall.Kill(must(p.guard.State()).Guard, syscall.SIGTERM) },
			CauseGuard, ErrThawed,
		},
		{
			"thawfs", ActionFSFreeze, fsSpec(point), -1, "file system " + point,
			func(*Prepared) {
				if err := ThawFS(context.Background(), point); err != nil {
					t.Error(err)
				}
			},
			CauseLocal, ErrThawed,
		},
		{
			"thawed by others before", ActionFSFreeze, fsSpec(point), -1, "file system " + point,
			func(p *Prepared) {
				mustRun(t, "fsfreeze", "-u", point)
				_ = p.Thaw()
			},
			CauseLocal, ErrBroken,
		},
		{
			"continued by others", ActionFreeze, treeSpec(v.pid()), -1, "4 processes",
			func(p *Prepared) {
				_ = syscall.Kill(v.pid(), syscall.SIGCONT)
				_ = p.Thaw()
			},
			CauseLocal, ErrBroken,
		},
		{
			"close", ActionFSFreeze, fsSpec(point), -1, "file system " + point,
			func(*Prepared) { _ = x.Close() },
			CauseAsked, nil,
		},
	} {
		p, text := prepareAndFreeze(t, x, c.action, c.spec, c.timeout)
		if text != c.text {
			t.Errorf("%s: Freeze returned %q, want %q", c.name, text, c.text)
		}
		c.end(p)
		<-p.Done()
		if countStopped(t) > 0 || frozenFS(t, point) {
			t.Fatalf("%s: something is still frozen", c.name)
		}
		if p.Cause() != c.cause || !errors.Is(p.Err(), c.err) {
			t.Errorf("%s: got %q, %v; want %q, %v", c.name, p.Cause(), p.Err(), c.cause, c.err)
		}
		if err := p.Thaw(); err != nil {
			t.Errorf("%s: second Thaw: %v", c.name, err)
		}
	}
	if _, err := x.Prepare(t.Context(), 9, ActionFSFreeze, []byte(fsSpec(point)), 0, 0); !errors.Is(err, errExecutorClosed) {
		t.Errorf("Prepare after Close: got %v, want %v", err, errExecutorClosed)
	}
	awaitNoLeftovers(t)
}

// If a thaw fails, the order does not end. The executor repeats the thaw until it succeeds.
func TestExecutorRetriesAFailedThaw(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	x, l := newExecutor(t, nil)
	p, _ := prepareAndFreeze(t, x, ActionFreeze, treeSpec(v.pid()), -1)
	// Make the thaw fail: Recover refuses the guards' directory while other users have any
	// access to it.
	if err := os.Chmod(Dir(), 0o755); err != nil {
		t.Fatal(err)
	}
	_ = syscall.Kill(must(p.guard.State()).Guard, syscall.SIGKILL)
	testwait.Until(t, "a line in the log", func() bool { return l.has("something is still frozen") })
	if err := p.Thaw(); !errors.Is(err, ErrGuardLost) || countStopped(t) != 4 {
		t.Errorf("got %v with %d stopped processes, want %v with 4", err, countStopped(t), ErrGuardLost)
	}
	select {
	case <-p.Done():
		t.Error("the order has ended before the thaw")
	default:
	}
	if err := os.Chmod(Dir(), 0o700); err != nil {
		t.Fatal(err)
	}
	<-p.Done()
	if err := p.Thaw(); err != nil || countStopped(t) > 0 || p.Cause() != CauseGuard {
		t.Errorf("got %v, %q with %d stopped processes; want <nil>, %q with none", err, p.Cause(), countStopped(t), CauseGuard)
	}
}

// If a guard was killed and the executor could not thaw in its place, the error of Close names
// the guard's order. The next executor thaws.
func TestCloseReportsAFailedThaw(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	x, l := newExecutor(t, nil)
	p, _ := prepareAndFreeze(t, x, ActionFreeze, treeSpec(v.pid()), -1)
	if err := os.Chmod(Dir(), 0o755); err != nil { // so that Recover refuses the directory
		t.Fatal(err)
	}
	_ = syscall.Kill(must(p.guard.State()).Guard, syscall.SIGKILL)
	testwait.Until(t, "a line in the log", func() bool { return l.has("something is still frozen") })
	if err := x.Close(); !errors.Is(err, ErrNotThawed) || !strings.HasPrefix(err.Error(), "order 7 ") || countStopped(t) != 4 {
		t.Errorf("Close: got %v with %d stopped processes, want %v and the name of order 7 with 4", err, countStopped(t), ErrNotThawed)
	}
	if err := os.Chmod(Dir(), 0o700); err != nil {
		t.Fatal(err)
	}
	newExecutor(t, nil)
	if n := countStopped(t); n > 0 {
		t.Errorf("%d processes are left stopped", n)
	}
}

// Close does not wait forever for a guard that hangs. Its error names the order that is still
// frozen. The guard thaws when it runs again. The thaw hooks run after that.
func TestExecutorDoesNotWaitForAHungGuard(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	hooks, calls := newHooksDir(t, map[string]string{"1": ""})
	withHooks := func(c *ExecutorConfig) { c.HooksDir = hooks }
	x, _ := newExecutor(t, withHooks)
	p, _ := prepareAndFreeze(t, x, ActionFreeze, treeSpec(v.pid()), -1)
	dir := newCgroup(t, must(p.guard.State()).Guard)
	set := func(text string) {
		if err := os.WriteFile(dir+"/cgroup.freeze", []byte(text), 0); err != nil {
			t.Fatal(err)
		}
	}
	set("1")
	testwait.Until(t, "the guard to hang", func() bool { return cgroupFrozen(t, dir) })
	closed := make(chan error, 1)
	go func() { closed <- x.Close() }()
	select {
	case err := <-closed:
		if !errors.Is(err, ErrNotThawed) || !strings.Contains(fmt.Sprint(err), fmt.Sprintf("order 7 (the tree of %d)", v.pid())) {
			t.Errorf("Close: got %v, want %v and the name of order 7", err, ErrNotThawed)
		}
	case <-time.After(10 * closePatience):
		t.Error("Close has not returned")
	}
	if err := p.Err(); !errors.Is(err, ErrNotThawed) || p.Cause() != CauseFailed || !errors.Is(p.Thaw(), ErrNotThawed) {
		t.Errorf("the order: got %v, %q; want %v, %q, also from Thaw", err, p.Cause(), ErrNotThawed, CauseFailed)
	}
	next, _ := newExecutor(t, withHooks)
	if err := next.Close(); err != nil {
		t.Error(err)
	}
	if n := countStopped(t); n != 4 || hookCalls(t, calls) != "1 freeze" {
		t.Errorf("%d processes are stopped, want 4; the calls are %q, want no thaw", n, hookCalls(t, calls))
	}
	newExecutor(t, withHooks)
	set("0")
	awaitThaw(t)
	testwait.Until(t, "the thaw hook", func() bool { return hookCalls(t, calls) == "1 freeze, 1 thaw" })
	awaitNoLeftovers(t)
	if err := x.Close(); err != nil {
		t.Error(err)
	}
}

// If the guards of a host lack a permission, the log says so once, not for each order.
func TestExecutorWarnsOnce(t *testing.T) {
	needIsolation(t)
	w := startRole(t, fmt.Sprintf("nopriority 3 %s", treeSpec(startTreeOfFour(t).pid())))
	said := map[string]int{}
	for line := w.line(t); line != "over"; line = w.line(t) {
		said[line]++
	}
	if said["the guard may have to wait for a processor: operation not permitted"] != 1 {
		t.Errorf("want the warning about the processor once; the lines and their counts are %v", said)
	}
}

// A prepared order has frozen nothing, and can be cancelled.
func TestPreparedOrderIsNotFrozenYet(t *testing.T) {
	needIsolation(t)
	point := newFS(t, "xfs")
	v := startTreeOfFour(t)
	x, _ := newExecutor(t, nil)
	for _, spec := range []struct{ action, text string }{
		{ActionFSFreeze, fsSpec(point)},
		{ActionFreeze, treeSpec(v.pid())},
	} {
		p, err := x.Prepare(t.Context(), 1, spec.action, []byte(spec.text), 2*time.Second, 0)
		if err != nil {
			t.Fatal(err)
		}
		if all, err := List(""); err != nil || len(all) > 0 {
			t.Errorf("List: got %+v, %v; want no freeze", all, err)
		}
		if frozenFS(t, point) || countStopped(t) > 0 || p.Cause() != "" {
			t.Error("the prepared order has frozen something, or has ended")
		}
		// If another order freezes the same target first, the prepared order is refused.
		other, _ := prepareAndFreeze(t, x, spec.action, spec.text, time.Minute)
		if _, err := p.Freeze(t.Context()); !errors.Is(err, ErrAlreadyFrozen) && !errors.Is(err, ErrHeld) {
			t.Errorf("%s: got %v, want %v or %v", spec.action, err, ErrAlreadyFrozen, ErrHeld)
		}
		<-p.Done()
		if err := errors.Join(p.Thaw(), other.Thaw()); err != nil {
			t.Error(err)
		}
		p, err = x.Prepare(t.Context(), 2, spec.action, []byte(spec.text), 0, 0)
		if err != nil {
			t.Fatal(err)
		}
		if err := p.Thaw(); err != nil || p.Cause() != CauseAsked || p.Err() != nil {
			t.Errorf("Thaw before Freeze: got %v, %q, %v; want <nil>, %q, <nil>", err, p.Cause(), p.Err(), CauseAsked)
		}
		if _, err := p.Freeze(t.Context()); err == nil {
			t.Error("Freeze succeeded after Thaw")
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := x.Prepare(ctx, 3, spec.action, []byte(spec.text), 0, 0); !errors.Is(err, context.Canceled) {
			t.Errorf("Prepare with a cancelled context: got %v", err)
		}
	}
	testwait.Until(t, "the end of all guards", func() bool { return len(guardPIDs(t)) == 0 })
	awaitNoLeftovers(t)
}

// If the pid of a target is reused after Prepare, the new process is not frozen.
func TestExecutorSparesAReusedPID(t *testing.T) {
	needIsolation(t)
	v := startRole(t, "sleepers 0")
	x, _ := newExecutor(t, nil)
	p, err := x.Prepare(t.Context(), 1, ActionFreeze, []byte(treeSpec(v.pid())), 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	v.kill()
	var successor *roleProcess
	testwait.Until(t, "a process with the same pid", func() bool {
		if err := os.WriteFile("/proc/sys/kernel/ns_last_pid", []byte(strconv.Itoa(v.pid()-1)), 0); err != nil {
			t.Fatal(err)
		}
		successor = startRole(t, "sleepers 0")
		return successor.pid() == v.pid()
	})
	if _, err := p.Freeze(t.Context()); !errors.Is(err, ErrNoTarget) {
		t.Errorf("got %v, want %v", err, ErrNoTarget)
	}
	if stateOf(successor.pid()) == "T" {
		t.Error("the new process is stopped")
	}
}

// A freeze of the whole machine leaves some processes running: the executor, the processes that
// read its log, those in Except, and all guards, even before they have frozen anything.
func TestExecutorKeepsNeededProcessesRunning(t *testing.T) {
	needIsolation(t)
	v, excepted := startRole(t, "sleepers 2"), startRole(t, "sleepers 0")
	pipe := filepath.Join(t.TempDir(), "pipe")
	if err := unix.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	reader := startCommand(t, exec.Command("sh", "-c", "echo ready; exec cat <"+pipe))
	x, _ := newExecutor(t, func(c *ExecutorConfig) { c.Except = func() []int { return []int{excepted.pid()} } })
	waiting, err := x.Prepare(t.Context(), 1, ActionFreeze, []byte(treeSpec(v.pid())), 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	machine := `{"targets":[{"kind":"machine"}]}`
	p, text := prepareAndFreeze(t, x, ActionFreeze, machine, time.Minute)
	for _, pid := range guardPIDs(t) {
		if stateOf(pid) == "T" {
			t.Errorf("guard %d is stopped", pid)
		}
	}
	if text != "4 processes" || stateOf(excepted.pid()) == "T" || stateOf(reader.pid()) != "T" {
		t.Errorf("Freeze returned %q, want 4 processes; the excepted process is in state %s, want it to run; another process is in state %s, want T",
			text, stateOf(excepted.pid()), stateOf(reader.pid()))
	}
	if err := p.Thaw(); err != nil {
		t.Fatal(err)
	}
	if err := waiting.Thaw(); err != nil {
		t.Fatal(err)
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "socket"), os.NewFile(uintptr(pair[1]), "socket")
	journal := exec.Command("sh", "-c", "echo ready; exec cat <&3")
	journal.ExtraFiles = []*os.File{theirs}
	second := startCommand(t, journal)
	_ = theirs.Close()
	for _, c := range []struct {
		reader *roleProcess
		stderr string
	}{{reader, pipe}, {second, "&3"}} {
		cmd := exec.Command("sh", "-c", fmt.Sprintf("exec /proc/%d/exe 2>%s", os.Getpid(), c.stderr))
		cmd.Env = append(os.Environ(), roleVariable+"=executor freeze "+machine)
		cmd.ExtraFiles = []*os.File{ours}
		e := startCommand(t, cmd)
		if line := e.line(t); line != "frozen" {
			t.Fatalf("the executor printed %q, want frozen", line)
		}
		if stateOf(c.reader.pid()) == "T" || stateOf(v.pid()) != "T" {
			t.Errorf("the reader of %s is in state %s, want it to run; another process is in state %s, want T", c.stderr, stateOf(c.reader.pid()), stateOf(v.pid()))
		}
		e.kill()
		awaitThaw(t)
	}
}

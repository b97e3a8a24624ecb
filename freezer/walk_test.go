package freezer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// processCount returns how many processes the big tests start. The number is smaller under the
// race detector, because each fork then has to copy many times as much memory.
func processCount() int {
	if testenv.Race {
		return 300
	}
	return 5000
}

// startBusyShell starts a shell that loops.
func startBusyShell(tb testing.TB) *roleProcess {
	tb.Helper()
	return startCommand(tb, exec.Command("/usr/bin/nice", "-n", "10", "/bin/sh", "-c", "echo ready; while :; do :; done"))
}

func TestMachine(t *testing.T) {
	needIsolation(t)
	parents := startFamily(t, "parent 4 10", 5*11)
	startRole(t, "sleepers "+strconv.Itoa(processCount()))
	startRole(t, "forkbomb 12")
	startRole(t, "oddname")
	startBusyShell(t)
	leaderless := startRole(t, "leaderless")
	testwait.Until(t, "all processes", func() bool { return len(runningPIDs(t)) >= processCount()+5*11+4 })
	ask := func(a *roleProcess) int {
		fmt.Fprintln(a.stdin)
		return must(strconv.Atoi(a.line(t)))
	}
	counted := ask(leaderless)
	g, r := mustFreeze(t, machineOrder())
	if left := runningPIDs(t); len(left) > 0 {
		t.Errorf("processes %v run during the freeze", left)
	}
	if r.Processes < processCount()+5*11+4 || r.Processes != countStopped(t) {
		t.Errorf("%d processes are reported frozen, and %d are stopped; want at least %d", r.Processes, countStopped(t), processCount()+5*11+4)
	}
	mustThaw(t, g)
	if n := countStopped(t); n > 0 {
		t.Errorf("%d processes are left stopped", n)
	}
	if seen := ask(parents); seen > 0 {
		t.Errorf("parents saw a stopped child %d times, want 0", seen)
	}
	testwait.Until(t, "the process without its first thread to run again", func() bool { return ask(leaderless) > counted })
	t.Logf("%d processes frozen in %v, %d passes", r.Processes, r.Took, r.Rounds)
}

// Processes fork while the guard reads the process table.
func TestForkBombsDoNotEscape(t *testing.T) {
	needIsolation(t)
	for i := range 3 {
		b := startRole(t, "forkbomb "+strconv.Itoa(processCount()/200))
		h := startRole(t, "forkchain")
		g, r := mustFreeze(t, machineOrder())
		before := runningPIDs(t)
		stopped := countStopped(t)
		time.Sleep(10 * time.Millisecond) // a process that still runs would fork
		if after := runningPIDs(t); len(before)+len(after) > 0 || countStopped(t) != stopped {
			t.Fatalf("run %d: after %d passes, these processes run: %v, and 10 ms later %v", i, r.Rounds, before, after)
		}
		mustThaw(t, g)
		if n := countStopped(t); n > 0 {
			t.Fatalf("run %d: %d processes are left stopped", i, n)
		}
		_ = h.stdin.Close()
		_ = h.cmd.Wait()
		b.kill()
		killAll(t)
	}
}

func TestRepeatedlyForkingProcessIsStopped(t *testing.T) {
	needIsolation(t)
	h := startRole(t, "forkchain")
	for range 10 {
		g, _ := mustFreeze(t, machineOrder())
		if left := runningPIDs(t); len(left) > 0 {
			t.Fatalf("processes %v run during the freeze", left)
		}
		mustThaw(t, g)
		fmt.Fprintln(h.stdin)
		first, _ := strconv.Atoi(h.line(t))
		testwait.Until(t, "more forks after the thaw", func() bool {
			fmt.Fprintln(h.stdin)
			n, _ := strconv.Atoi(h.line(t))
			return n > first
		})
	}
}

// A process that was stopped before the freeze stays stopped after the thaw.
func TestProcessStoppedBeforeStaysStopped(t *testing.T) {
	needIsolation(t)
	a := startRole(t, "sleepers 0")
	_ = syscall.Kill(a.pid(), syscall.SIGSTOP)
	testwait.Until(t, "the stop", func() bool { return stateOf(a.pid()) == "T" })
	b := startRole(t, "sleepers 0")
	g, r := mustFreeze(t, machineOrder())
	if r.Processes != 1 {
		t.Errorf("%d processes were frozen, want 1", r.Processes)
	}
	mustThaw(t, g)
	if s := stateOf(a.pid()); s != "T" {
		t.Errorf("the process that was stopped before is in state %s, want T", s)
	}
	if s := stateOf(b.pid()); s == "T" {
		t.Error("the other process is left stopped")
	}
}

func TestProcessNameMayLookLikeStat(t *testing.T) {
	needIsolation(t)
	a := startRole(t, "oddname")
	g, _ := mustFreeze(t, Order{Targets: []Target{Processes(a.pid())}})
	if s := stateOf(a.pid()); s != "T" {
		t.Errorf("the process is in state %s, want T", s)
	}
	mustThaw(t, g)
	if s := stateOf(a.pid()); s == "T" {
		t.Error("the process is left stopped")
	}
}

func TestProcessWithoutFirstThreadIsFrozen(t *testing.T) {
	needIsolation(t)
	a := startRole(t, "leaderless")
	ask := func() int {
		fmt.Fprintln(a.stdin)
		n, err := strconv.Atoi(a.line(t))
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	ask()
	testwait.Until(t, "the end of the first thread only", func() bool {
		s, err := procfs.Read(a.pid())
		return err == nil && s.State == 'Z' && s.Threads > 1
	})
	g, r := mustFreeze(t, machineOrder())
	if s := stateOf(a.pid()); s != "T" || r.Processes != 1 {
		t.Errorf("the process is in state %s, want T; %d processes were frozen, want 1", s, r.Processes)
	}
	mustThaw(t, g)
	if n := ask(); n <= 0 {
		t.Errorf("the process has counted to %d, want more than 0", n)
	}
}

// Parents in the target see no child stop, neither at the freeze nor at the thaw.
func TestNoParentSeesAStop(t *testing.T) {
	needIsolation(t)
	const line, others = 4, 40
	const all = (line + 1) * (others + 1)
	a := startFamily(t, fmt.Sprintf("parent %d %d", line, others), all)
	for range 10 {
		g, r := mustFreeze(t, Order{Targets: []Target{Tree(a.pid())}})
		if r.Processes != all {
			t.Fatalf("%d processes were frozen, want %d", r.Processes, all)
		}
		mustThaw(t, g)
	}
	fmt.Fprintln(a.stdin)
	if seen := a.line(t); seen != "0" {
		t.Errorf("parents saw a stopped child %s times, want 0", seen)
	}
}

// A process with the role "parent" does notice a stop. Otherwise TestNoParentSeesAStop would
// prove nothing.
func TestParentRoleNoticesAStop(t *testing.T) {
	needIsolation(t)
	a := startRole(t, "parent 1 0")
	_ = syscall.Kill(awaitChild(t, a.pid()), syscall.SIGSTOP)
	testwait.Until(t, "the parent to see that its child stopped", func() bool {
		fmt.Fprintln(a.stdin)
		return a.line(t) != "0"
	})
}

func TestEachTargetKindFindsItsProcesses(t *testing.T) {
	needIsolation(t)
	tree := startCommand(t, exec.Command("/bin/sh", "-c", "sleep 1000 & sleep 1000 & setsid sleep 1000 & echo ready; wait"))
	cmd := exec.Command("/bin/sh", "-c", "sleep 1000 & echo ready; wait")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	session := startCommand(t, cmd)
	alone := startRole(t, "sleepers 1")
	for _, c := range []struct {
		target Target
		want   int
	}{
		{Tree(tree.pid()), 4},
		{Session(session.pid()), 2},
		{Processes(alone.pid()), 1},
		{Tree(os.Getpid()), 8}, // all but ourselves
		{Machine(), 8},
	} {
		g, r := mustFreeze(t, Order{Targets: []Target{c.target}})
		if r.Processes != c.want || countStopped(t) != c.want {
			t.Errorf("%v: %d processes are reported frozen, and %d are stopped; want %d", c.target, r.Processes, countStopped(t), c.want)
		}
		mustThaw(t, g)
	}
	g, r := mustFreeze(t, Order{Targets: []Target{Tree(tree.pid()), Processes(alone.pid())}, Except: []int{tree.pid()}})
	if r.Processes != 4 || stateOf(tree.pid()) == "T" {
		t.Errorf("%d processes are frozen, want 4; the excepted process is in state %s", r.Processes, stateOf(tree.pid()))
	}
	mustThaw(t, g)
}

func TestProcessNamedTwiceIsFrozenOnce(t *testing.T) {
	needIsolation(t)
	pid := startTreeOfFour(t).pid()
	g, r := mustFreeze(t, Order{Targets: []Target{Processes(pid, pid), Processes(pid)}, Timeout: time.Minute})
	if r.Processes != 1 || countStopped(t) != 1 {
		t.Errorf("%d processes are reported frozen, and %d are stopped; want 1", r.Processes, countStopped(t))
	}
	mustThaw(t, g)
}

func TestImpossibleOrdersAreRefused(t *testing.T) {
	needIsolation(t)
	g := mustStart(t)
	_, _ = g.Freeze(context.Background(), machineOrder())
	t.Cleanup(func() { _ = g.Thaw() })
	for _, c := range []struct {
		order Order
		want  error
	}{
		{Order{}, ErrOrder},
		{Order{Targets: []Target{{Kind: "moon"}}}, ErrOrder},
		{Order{Targets: []Target{Processes()}}, ErrOrder},
		{Order{Targets: []Target{Cgroup("relative")}}, ErrOrder},
		{Order{Targets: []Target{Processes(4_000_000)}}, ErrNoTarget},
		{Order{Targets: []Target{Session(4_000_000)}}, ErrNoTarget},
		{Order{Targets: []Target{Processes(1)}}, ErrSelf},
		{Order{Targets: []Target{Processes(os.Getpid())}}, ErrSelf},
		{Order{Targets: []Target{Cgroup("/run")}}, ErrNoTarget},
	} {
		_, err := mustStart(t).Freeze(context.Background(), c.order)
		if !errors.Is(err, c.want) {
			t.Errorf("%+v: got %v, want %v", c.order, err, c.want)
		}
	}
}

func TestUnstoppableProcessIsReported(t *testing.T) {
	needIsolation(t)
	v := startRole(t, "vfork")
	child := awaitChild(t, v.pid())
	testwait.Until(t, "uninterruptible sleep", func() bool { return isBlocked(v.pid()) })
	other := startRole(t, "sleepers 1")
	o := Order{Targets: []Target{Processes(v.pid(), other.pid())}, Patience: 50 * time.Millisecond}
	r, err := mustStart(t).Freeze(context.Background(), o)
	if !errors.Is(err, ErrUnstoppable) || !strings.Contains(err.Error(), strconv.Itoa(v.pid())) {
		t.Fatalf("got %v, want %v and the pid %d", err, ErrUnstoppable, v.pid())
	}
	if r.Running != 1 || len(r.Unstoppable) != 1 || r.Unstoppable[0].PID != v.pid() {
		t.Errorf("the report is %+v, want process %d as unstoppable", r, v.pid())
	}
	if n := countStopped(t); n > 0 {
		t.Errorf("%d processes are left stopped", n)
	}
	o.Partial = true
	g, r := mustFreeze(t, o)
	if r.Running != 1 || r.Processes != 1 || stateOf(other.pid()) != "T" {
		t.Errorf("the report is %+v, want 1 frozen and 1 running process; the other one is in state %s, want T", r, stateOf(other.pid()))
	}
	if text := r.StillRunning(); !strings.Contains(text, PartialText+": process "+strconv.Itoa(v.pid())+" (") {
		t.Errorf("StillRunning returned %q, want process %d", text, v.pid())
	}
	if all, err := List(""); err != nil || len(all) != 1 || all[0].Report.Processes != 1 || all[0].Report.Running != 1 {
		t.Errorf("List: got %+v, %v; want one freeze with 1 frozen and 1 running process", all, err)
	}
	mustThaw(t, g)
	if n := countStopped(t); n > 0 {
		t.Errorf("%d processes are left stopped", n)
	}
	// Once its child is dead, the process can run again. If the guard had not taken back its
	// SIGSTOP, the process would then stop instead of exiting.
	_ = syscall.Kill(child, syscall.SIGKILL)
	if err := v.cmd.Wait(); err == nil || v.cmd.ProcessState.ExitCode() != 1 {
		t.Errorf("the process ended with %v, want exit status 1", err)
	}
}

// /proc/TID exists for threads too, though /proc does not list them.
func TestThreadIDIsRefused(t *testing.T) {
	needIsolation(t)
	a := startRole(t, "leaderless")
	tasks, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", a.pid()))
	if err != nil || len(tasks) < 2 {
		t.Fatalf("the threads of process %d are %v: %v", a.pid(), tasks, err)
	}
	thread := must(strconv.Atoi(tasks[1].Name()))
	want := fmt.Sprintf("%d is not a process, but a thread of process %d", thread, a.pid())
	for _, target := range []Target{Processes(thread), Processes(a.pid(), thread), Tree(thread)} {
		o := Order{Targets: []Target{target}}
		if _, err := mustStart(t).Freeze(context.Background(), o); !errors.Is(err, ErrNoTarget) || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: got %v, want %s", target, err, want)
		}
		if _, err := Survey(o); !errors.Is(err, ErrNoTarget) {
			t.Errorf("Survey of %v: got %v, want %v", target, err, ErrNoTarget)
		}
	}
	if _, err := mustStart(t).Freeze(context.Background(), Order{Targets: []Target{Session(thread)}}); !errors.Is(err, ErrNoTarget) {
		t.Errorf("a session: got %v, want %v", err, ErrNoTarget)
	}
	if n := countStopped(t); n > 0 {
		t.Errorf("%d processes are left stopped", n)
	}
}

// newTestHolding makes the processHolding of an order. The test calls its functions itself,
// without a guard.
func newTestHolding(t *testing.T, o *Order) *processHolding {
	t.Helper()
	s, err := newScope(o, os.Getpid(), nil)
	if err != nil {
		t.Fatal(err)
	}
	w := &processHolding{scope: s, order: o, report: &Report{}, note: func(...entry) error { return nil }}
	t.Cleanup(func() {
		if err := w.thaw(); err != nil {
			t.Error(err)
		}
		w.release()
	})
	return w
}

// If the only target process ends between newScope and the freeze, the error is ErrNoTarget.
func TestProcessThatEndedIsNotFrozen(t *testing.T) {
	needIsolation(t)
	for _, target := range []func(int) Target{Tree, func(pid int) Target { return Processes(pid) }} {
		a := startRole(t, "sleepers 0")
		w := newTestHolding(t, &Order{Targets: []Target{target(a.pid())}})
		a.kill()
		if err := w.stopAll(t.Context()); !errors.Is(err, ErrNoTarget) {
			t.Errorf("%v: got %v, want %v", target(a.pid()), err, ErrNoTarget)
		}
	}
}

// Another program has stopped the process, but one of its threads cannot stop. The guard can
// only wait. Since it has priority over normal processes, it must sleep between its passes
// over the process table.
func TestThreadThatCannotStopIsReported(t *testing.T) {
	needIsolation(t)
	a := startRole(t, "vfork thread")
	awaitChild(t, a.pid())
	testwait.Until(t, "uninterruptible sleep", func() bool { return isBlocked(a.pid()) })
	_ = syscall.Kill(a.pid(), syscall.SIGSTOP)
	testwait.Until(t, "the stop of the first thread", func() bool {
		s, err := procfs.Read(a.pid())
		return err == nil && s.State == 'T'
	})
	o := Order{Targets: []Target{Processes(a.pid())}, Within: 200 * time.Millisecond}
	w := newTestHolding(t, &o)
	err := w.stopAll(t.Context())
	if !errors.Is(err, ErrUnstoppable) || !strings.Contains(err.Error(), fmt.Sprintf("process %d ", a.pid())) {
		t.Errorf("got %v, want %v and the pid %d", err, ErrUnstoppable, a.pid())
	}
	if w.rounds > 120 { // one each 2 ms, and a few more at the start
		t.Errorf("%d passes in %v, want at most 120", w.rounds, o.Within)
	}
	o.Partial = true
	g, r := mustFreeze(t, o)
	if r.Processes != 0 || r.Running != 1 || len(r.Unstoppable) != 1 || r.Unstoppable[0].PID != a.pid() {
		t.Errorf("the report is %+v, want only process %d, as unstoppable", r, a.pid())
	}
	mustThaw(t, g)
}

// If another program continues a process each time it stops, the process is reported.
func TestProcessContinuedByOthersIsReported(t *testing.T) {
	needIsolation(t)
	a := startRole(t, "sleepers 0")
	over, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case <-over:
				return
			default:
				_ = syscall.Kill(a.pid(), syscall.SIGCONT)
			}
		}
	}()
	defer func() {
		close(over)
		<-ended
	}()
	w := newTestHolding(t, &Order{Targets: []Target{Processes(a.pid())}, Within: 200 * time.Millisecond})
	err := w.stopAll(t.Context())
	if err == nil { // it was continued only after the last pass
		testwait.Until(t, "the process to be continued", func() bool {
			w.countContinued()
			return w.continued > 0
		})
		return
	}
	if !errors.Is(err, ErrUnstoppable) || !strings.Contains(err.Error(), fmt.Sprintf("process %d ", a.pid())) {
		t.Errorf("got %v, want %v and the pid %d", err, ErrUnstoppable, a.pid())
	}
}

// Another program continues a parent and its child after they have stopped. The freeze is cancelled
// while it waits for the parent to stop again. The thaw still reaches the child.
func TestThawReachesChildAfterCancelledFreeze(t *testing.T) {
	needIsolation(t)
	a := startRole(t, "sleepers 1")
	child := awaitChild(t, a.pid())
	w := newTestHolding(t, &Order{Targets: []Target{Tree(a.pid())}, Patience: 30 * time.Second})
	if err := w.stopAll(t.Context()); err != nil {
		t.Fatal(err)
	}
	dir := newCgroup(t, a.pid())
	if err := os.WriteFile(dir+"/cgroup.freeze", []byte("1"), 0); err != nil { // so that the parent cannot stop
		t.Fatal(err)
	}
	_, _ = syscall.Kill(a.pid(), syscall.SIGCONT), syscall.Kill(child, syscall.SIGCONT)
	var again []*member
	testwait.Until(t, "both processes to be continued", func() bool {
		again = slices.DeleteFunc(slices.Collect(maps.Values(w.alive)), func(m *member) bool {
			stopped, _ := m.hasStopped()
			return stopped
		})
		return len(again) == 2
	})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := w.stop(ctx, again); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want %v", err, context.Canceled)
	}
	childIsStopped := func() bool {
		s, err := procfs.Read(child)
		return err == nil && s.State == 'T'
	}
	_ = syscall.Kill(child, syscall.SIGSTOP) // so that the thaw has a visible effect
	testwait.Until(t, "the child to stop", childIsStopped)
	if err := w.thaw(); err != nil {
		t.Error(err)
	}
	testwait.Until(t, "the child to continue", func() bool { return !childIsStopped() })
}

// The freeze gives up if a new process starts each time a batch is about to be stopped.
func TestGivesUpOnEndlessNewProcesses(t *testing.T) {
	needIsolation(t)
	startRole(t, "sleepers 3")
	o := machineOrder()
	o.Within, o.Patience = time.Second, 30*time.Second
	w := newTestHolding(t, &o)
	w.note = func(...entry) error { return exec.Command("sleep", "1000").Start() }
	if err := w.stopAll(t.Context()); !errors.Is(err, ErrRestless) || w.rounds < 2 {
		t.Errorf("after %d passes: got %v, want %v after at least 2", w.rounds, err, ErrRestless)
	}
	if err := w.thaw(); err != nil {
		t.Error(err)
	}
	if n := countStopped(t); n > 0 {
		t.Errorf("%d processes are left stopped", n)
	}
}

func TestFreezeAfterThawIsRefused(t *testing.T) {
	needIsolation(t)
	g := mustStart(t)
	mustThaw(t, g)
	if _, err := g.Freeze(context.Background(), machineOrder()); !errors.Is(err, ErrThawed) {
		t.Errorf("got %v, want %v", err, ErrThawed)
	}
}

func TestTracedProcessIsReported(t *testing.T) {
	needIsolation(t)
	victim := awaitChild(t, startRole(t, "sleepers 1").pid()) // it has one thread
	runtime.LockOSThread()                                    // the tracer is a thread, not a process
	defer runtime.UnlockOSThread()
	if err := syscall.PtraceAttach(victim); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the stop", func() bool { return stateOf(victim) == "t" })
	_, err := mustStart(t).Freeze(context.Background(), machineOrder())
	if !errors.Is(err, ErrUnstoppable) || !strings.Contains(err.Error(), "tracer") {
		t.Errorf("got %v, want %v and the word tracer", err, ErrUnstoppable)
	}
	o := machineOrder()
	o.Partial = true
	g, r := mustFreeze(t, o)
	if r.Running != 1 {
		t.Errorf("the report is %+v, want 1 running process", r)
	}
	mustThaw(t, g)
}

func TestProcessesFrozenByOthersAreRefused(t *testing.T) {
	needIsolation(t)
	a := startRole(t, "sleepers 3")
	b := startRole(t, "sleepers 3")
	g, _ := mustFreeze(t, Order{Targets: []Target{Tree(a.pid())}})
	if _, err := mustStart(t).Freeze(context.Background(), machineOrder()); !errors.Is(err, ErrHeld) {
		t.Errorf("got %v, want %v", err, ErrHeld)
	}
	other, r := mustFreeze(t, Order{Targets: []Target{Tree(b.pid())}})
	if r.Processes != 4 {
		t.Errorf("%d processes are frozen, want 4", r.Processes)
	}
	if states, err := List(""); err != nil || len(states) != 2 {
		t.Errorf("List: got %+v, %v; want 2 freezes", states, err)
	}
	if err := errors.Join(other.Thaw(), g.Thaw()); err != nil {
		t.Error(err)
	}
	if n := countStopped(t); n > 0 {
		t.Errorf("%d processes are left stopped", n)
	}
}

package freezer

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testwait"
)

// newCgroup makes a cgroup, and moves the given processes into it.
func newCgroup(tb testing.TB, pids ...int) string {
	tb.Helper()
	mount, err := cgroupMount()
	if err != nil {
		tb.Skip("no cgroups of version 2:", err)
	}
	dir, err := os.MkdirTemp(mount, "freezer-test-")
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		_ = os.WriteFile(dir+"/cgroup.kill", []byte("1"), 0) // this also kills processes that keep forking
		testwait.Until(tb, "the end of a cgroup", func() bool {
			err := os.Remove(dir)
			return err == nil || errors.Is(err, os.ErrNotExist)
		})
	})
	for _, pid := range pids {
		moveToCgroup(tb, dir, pid)
	}
	return dir
}

func moveToCgroup(tb testing.TB, dir string, pid int) {
	tb.Helper()
	if err := os.WriteFile(filepath.Join(dir, "cgroup.procs"), []byte(strconv.Itoa(pid)), 0); err != nil {
		tb.Fatal(err)
	}
}

// cgroupFrozen reports whether the kernel has frozen all processes of a cgroup.
func cgroupFrozen(tb testing.TB, dir string) bool {
	tb.Helper()
	b, err := os.ReadFile(filepath.Join(dir, "cgroup.events"))
	if err != nil {
		tb.Fatal(err)
	}
	return strings.Contains(string(b), "frozen 1")
}

func TestCgroupIsFrozenAndThawed(t *testing.T) {
	needIsolation(t)
	a := startFamily(t, "parent 3 0", 4)
	dir := newCgroup(t, runningPIDs(t)...)
	other := startRole(t, "sleepers 0")
	g, r := mustFreeze(t, Order{Targets: []Target{Cgroup(dir), Processes(other.pid())}})
	if !cgroupFrozen(t, dir) || stateOf(other.pid()) != "T" || len(r.Cgroups) != 1 || r.Processes != 1 {
		t.Errorf("want a frozen cgroup and 1 stopped process; the report is %+v", r)
	}
	if _, err := mustStart(t).Freeze(context.Background(), Order{Targets: []Target{Cgroup(dir)}}); !errors.Is(err, ErrHeld) {
		t.Errorf("second freeze: got %v, want %v", err, ErrHeld)
	}
	mustThaw(t, g)
	if cgroupFrozen(t, dir) || stateOf(other.pid()) == "T" {
		t.Error("the cgroup or the process is still frozen after the thaw")
	}
	if _, err := a.stdin.Write([]byte("\n")); err != nil {
		t.Fatal(err)
	}
	if seen := a.line(t); seen != "0" {
		t.Errorf("parents saw a stopped child %s times, want 0", seen)
	}
}

// Neither the processes of a cgroup nor their parents notice a freeze.
func TestCgroupMembersNoticeNothing(t *testing.T) {
	needIsolation(t)
	a := startRole(t, "witness")
	ask := func() (noticed, child int) {
		fmt.Fprintln(a.stdin)
		if _, err := fmt.Sscan(a.line(t), &noticed, &child); err != nil {
			t.Fatal(err)
		}
		return noticed, child
	}
	_, child := ask()
	all, alone := newCgroup(t, a.pid(), child), newCgroup(t)
	for i := range 20 {
		dir := all
		if i%2 == 1 { // the child without its parent
			dir = alone
		}
		moveToCgroup(t, dir, child)
		g, _ := mustFreeze(t, Order{Targets: []Target{Cgroup(dir)}, Timeout: time.Minute})
		if !cgroupFrozen(t, dir) {
			t.Fatal("the cgroup is not frozen")
		}
		mustThaw(t, g)
	}
	if n, _ := ask(); n > 0 {
		t.Errorf("the processes noticed %d stops and continues, want 0", n)
	}
	// The same processes must notice a freeze that uses signals. Otherwise the check above
	// would prove nothing.
	g, _ := mustFreeze(t, Order{Targets: []Target{Processes(child)}, Timeout: time.Minute})
	mustThaw(t, g)
	testwait.Until(t, "a parent to notice", func() bool { n, _ := ask(); return n > 0 })
}

// Processes that keep forking are frozen together with all their children.
func TestForksInACgroupAreFrozenToo(t *testing.T) {
	needIsolation(t)
	dir := newCgroup(t)
	startInCgroup(t, dir, "sleepers "+strconv.Itoa(processCount()/10))
	startInCgroup(t, dir, "forkbomb 12")
	startInCgroup(t, dir, "leaderless")
	h := startInCgroup(t, dir, "forkchain")
	usage := func() time.Duration { // the file begins with "usage_usec N"
		return must(time.ParseDuration(strings.Fields(string(must(os.ReadFile(dir + "/cpu.stat"))))[1] + "us"))
	}
	// A process counts as frozen just before it leaves the processor (do_freezer_trap in the
	// kernel's signal.c). If it is preempted in between, it later runs for a few more
	// microseconds, although it counts as frozen.
	const lastSteps = time.Millisecond
	for range 5 {
		g, _ := mustFreeze(t, Order{Targets: []Target{Cgroup(dir)}, Timeout: time.Minute})
		there, used := cgroupPIDs(dir), usage()
		time.Sleep(20 * time.Millisecond) // a process that still runs would use processor time
		if now := usage(); !cgroupFrozen(t, dir) || now-used > lastSteps || !slices.Equal(cgroupPIDs(dir), there) {
			t.Errorf("the cgroup is not frozen, or has changed: from %s to %s, and from %d processes to %d", used, now, len(there), len(cgroupPIDs(dir)))
		}
		mustThaw(t, g)
		fmt.Fprintln(h.stdin)
		first := must(strconv.Atoi(h.line(t)))
		testwait.Until(t, "the fork of a child", func() bool {
			fmt.Fprintln(h.stdin)
			return must(strconv.Atoi(h.line(t))) > first
		})
	}
}

// A cgroup that was frozen before the order is still frozen after the thaw. A freeze of the
// whole machine treats the processes of this cgroup as already stopped.
func TestCgroupFrozenBeforeStaysFrozen(t *testing.T) {
	needIsolation(t)
	dir := newCgroup(t, startRole(t, "sleepers 0").pid())
	if err := os.WriteFile(dir+"/cgroup.freeze", []byte("1"), 0); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the freeze", func() bool { return cgroupFrozen(t, dir) })
	g, r := mustFreeze(t, Order{Targets: []Target{Cgroup(dir)}})
	if len(r.Cgroups) != 0 {
		t.Errorf("the report is %+v, want no cgroups", r)
	}
	mustThaw(t, g)
	g, _ = mustFreeze(t, machineOrder())
	mustThaw(t, g)
	if !cgroupFrozen(t, dir) {
		t.Error("the cgroup was thawed")
	}
	if err := os.WriteFile(dir+"/cgroup.freeze", []byte("0"), 0); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "all stopped processes to run", func() bool { return countStopped(t) == 0 })
}

func TestOwnCgroupIsRefused(t *testing.T) {
	needIsolation(t)
	dir := newCgroup(t)
	home, err := cgroupOf(int32(os.Getpid()))
	if err != nil {
		t.Fatal(err)
	}
	moveToCgroup(t, dir, os.Getpid())
	_, err = mustStart(t).Freeze(context.Background(), Order{Targets: []Target{Cgroup(dir)}})
	moveToCgroup(t, home, os.Getpid())
	if !errors.Is(err, ErrSelf) {
		t.Errorf("got %v, want %v", err, ErrSelf)
	}
	if cgroupFrozen(t, dir) {
		t.Error("the cgroup is frozen")
	}
}

// If another program thaws the cgroup, the freeze ends at once. It does not end if a process of
// the cgroup is killed, or if another one is moved into it.
func TestCgroupThawByOthersEndsTheFreeze(t *testing.T) {
	needIsolation(t)
	for _, c := range []struct {
		name   string
		before string // cgroup.freeze before the order
	}{
		{"not frozen before", "0"},
		{"frozen before", "1"},
	} {
		a, b := startRole(t, "sleepers 1"), startRole(t, "sleepers 0")
		dir := newCgroup(t, a.pid())
		set := func(text string) {
			if err := os.WriteFile(dir+"/cgroup.freeze", []byte(text), 0); err != nil {
				t.Fatal(err)
			}
		}
		set(c.before)
		x, _ := newExecutor(t, nil)
		p, _ := prepareAndFreeze(t, x, ActionFreeze, fmt.Sprintf(`{"targets":[{"kind":"cgroup","path":%q}]}`, dir), -1)
		a.kill()
		moveToCgroup(t, dir, b.pid())
		testwait.Until(t, "the freeze of the whole cgroup", func() bool { return cgroupFrozen(t, dir) })
		// The question to the guard gives it a moment to notice these changes.
		if _, err := p.guard.State(); err != nil || p.Err() != nil {
			t.Fatalf("%s: the freeze ended without a thaw: %v, %v", c.name, err, p.Err())
		}
		set("0")
		testwait.Until(t, "the end of the freeze", func() bool { return p.Err() != nil })
		if p.Cause() != CauseLocal || !errors.Is(p.Err(), ErrBroken) || !strings.Contains(p.Err().Error(), dir) {
			t.Errorf("%s: got %q, %v; want %q, %v with the path %s", c.name, p.Cause(), p.Err(), CauseLocal, ErrBroken, dir)
		}
		awaitNoLeftovers(t)
	}
}

// If another program has thawed the cgroup before the guard does, cgroup.finish reports it.
func TestGuardReportsCgroupThawedByOthers(t *testing.T) {
	needIsolation(t)
	dir := newCgroup(t, startRole(t, "sleepers 0").pid())
	c := must(openCgroup(dir, nil))
	defer c.release()
	c.order = &Order{}
	for _, by := range []string{"", "others"} {
		none := func(...entry) error { return nil }
		if err := c.freeze(t.Context(), none, &Report{}); err != nil {
			t.Fatal(err)
		}
		if by != "" {
			if err := os.WriteFile(dir+"/cgroup.freeze", []byte("0"), 0); err != nil {
				t.Fatal(err)
			}
		}
		if err := c.thaw(); err != nil || (c.finish() != "") != (by != "") {
			t.Errorf("thawed before by %q: thaw returned %v, and finish %q", by, err, c.finish())
		}
	}
}

// If a frozen cgroup is removed, its guard stops polling it. Otherwise the guard would spin,
// because each poll returns at once.
func TestRemovedCgroupIsNotPolled(t *testing.T) {
	needIsolation(t)
	a := startRole(t, "sleepers 0")
	dir := newCgroup(t, a.pid())
	c := must(openCgroup(dir, nil))
	c.order = &Order{}
	if err := c.freeze(t.Context(), func(...entry) error { return nil }, &Report{}); err != nil {
		t.Fatal(err)
	}
	a.kill()
	testwait.Until(t, "the removal of the cgroup", func() bool { return os.Remove(dir) == nil })
	ended := make(chan string, 1)
	go func() { ended <- c.await() }()
	testwait.Until(t, "the end of the polls", func() bool { return len(ended) == 1 })
	if what := <-ended; what != "" {
		t.Errorf("await reports a thaw of %q, want none", what)
	}
	if err := c.thaw(); err != nil {
		t.Error("thaw:", err)
	}
	c.release()
}

func TestCgroupIsThawedWhenItsGuardDies(t *testing.T) {
	needIsolation(t)
	dir := newCgroup(t, startRole(t, "sleepers 3").pid())
	g, _ := mustFreeze(t, Order{Targets: []Target{Cgroup(dir)}})
	s, err := g.State()
	if err != nil {
		t.Fatal(err)
	}
	_ = syscall.Kill(s.Guard, syscall.SIGKILL)
	<-g.Done()
	if !errors.Is(g.Err(), ErrGuardLost) || cgroupFrozen(t, dir) {
		t.Errorf("got %v, want %v; the cgroup is frozen: %v", g.Err(), ErrGuardLost, cgroupFrozen(t, dir))
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

package pidprobe

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

func newWatcher(t *testing.T) (*Watcher, <-chan Process) {
	t.Helper()
	dead := make(chan Process, 100_000)
	w, err := NewWatcher(func(p Process) { dead <- p }, func(err error) { t.Logf("warned: %v", err) })
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := w.Close(); err != nil {
			t.Error(err)
		}
	})
	return w, dead
}

func mustWatch(t *testing.T, w *Watcher, p Process) {
	t.Helper()
	if err := w.Watch(p); err != nil {
		t.Fatal(err)
	}
}

func expectDeath(t *testing.T, dead <-chan Process, want Process) {
	t.Helper()
	select {
	case p := <-dead:
		if p != want {
			t.Fatalf("the death of %+v is reported, want %+v", p, want)
		}
	case <-time.After(time.Minute):
		t.Fatalf("the death of %+v is not reported within a minute", want)
	}
}

func TestWatcherReportsDeath(t *testing.T) {
	w, dead := newWatcher(t)
	c, other := start(t, "cat"), start(t, "cat")
	p := c.lookup()
	p.Host = "here"
	mustWatch(t, w, p)
	mustWatch(t, w, p)
	mustWatch(t, w, other.lookup())
	began := time.Now()
	c.becomeZombie() // it is reported before it is reaped
	expectDeath(t, dead, p)
	t.Logf("reported %v after its input ended", time.Since(began))
	wantPolled := 1
	if testenv.Has(testenv.Pidfds) {
		wantPolled = 0
	}
	if all, polled := w.Len(); all != 1 || polled != wantPolled {
		t.Errorf("%d processes are watched, %d of them polled; want 1 and %d", all, polled, wantPolled)
	}
	if len(dead) != 0 {
		t.Errorf("a second death is reported: %+v", <-dead)
	}
	mustWatch(t, w, p) // a new Watch of a dead process reports it again
	expectDeath(t, dead, p)
}

func TestWatcherReportsProcessesThatAreDeadAlready(t *testing.T) {
	w, dead := newWatcher(t)
	c := start(t, "cat")
	p := c.lookup()
	reused, rebooted := p, p
	reused.Start--
	rebooted.Boot = "00000000-0000-0000-0000-000000000000"
	mustWatch(t, w, reused)
	expectDeath(t, dead, reused)
	mustWatch(t, w, rebooted)
	expectDeath(t, dead, rebooted)
	c.becomeZombie()
	mustWatch(t, w, p)
	expectDeath(t, dead, p)
	c.reap()
	mustWatch(t, w, p)
	expectDeath(t, dead, p)
	if err := w.Watch(Process{}); !errors.Is(err, ErrPID) {
		t.Errorf("Watch of no process: got %v, want %v", err, ErrPID)
	}
}

// A pid may have been reused as a thread id, for example when a node replays its Raft log and
// watches the processes of old holds.
func TestPidThatAThreadHasTakenIsDeadWithoutAWarning(t *testing.T) {
	dead := make(chan Process, 1)
	w, err := NewWatcher(func(p Process) { dead <- p }, func(err error) { t.Errorf("warned: %v", err) })
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	old := Process{PID: secondThread(t), Start: 1}
	mustWatch(t, w, old)
	expectDeath(t, dead, old)
}

func TestUnwatch(t *testing.T) {
	w, dead := newWatcher(t)
	a, b := start(t, "cat"), start(t, "cat")
	pa, pb := a.lookup(), b.lookup()
	mustWatch(t, w, pa)
	mustWatch(t, w, pb)
	w.Unwatch(pa)
	w.Unwatch(pa)
	w.Unwatch(Process{PID: 1})
	a.becomeZombie()
	b.becomeZombie()
	expectDeath(t, dead, pb)
	if len(dead) != 0 {
		t.Errorf("a death is reported after Unwatch: %+v", <-dead)
	}
}

func TestWatcherClose(t *testing.T) {
	w, err := NewWatcher(func(p Process) { t.Errorf("the death of %+v is reported, want none before or after Close", p) }, nil)
	if err != nil {
		t.Fatal(err)
	}
	c := start(t, "cat")
	p := c.lookup()
	mustWatch(t, w, p)
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() { w.Close() })
	}
	wg.Wait()
	if err := w.Watch(p); !errors.Is(err, ErrClosed) {
		t.Errorf("Watch after Close: got %v, want %v", err, ErrClosed)
	}
	w.Unwatch(p)
	c.becomeZombie()
}

// If a thread other than the first calls execve, the kernel gives the caller the pid of the
// process, and ends all other threads. The process lives on although its first thread has ended.
func TestExecIsNotReportedAsDeath(t *testing.T) {
	w, dead := newWatcher(t)
	c := startSelf(t, "reexec", "PIDPROBE_TEST_LEFT="+strings.Repeat("x", 30))
	p := c.lookup()
	mustWatch(t, w, p)
	if got := c.line(); got != "ready" {
		t.Fatalf("the child printed %q, want ready", got)
	}
	if len(dead) != 0 {
		t.Fatal("a process is reported dead because it called exec")
	}
	c.becomeZombie()
	expectDeath(t, dead, p)
}

// startMany starts n processes. They end when the stdin of the returned child is closed.
func startMany(t *testing.T, n int) (*child, []Process) {
	t.Helper()
	c := start(t, "/bin/sh", "-c", `exec 3<&0
		i=0; while [ $i -lt $0 ]; do read -r _ <&3 & echo $!; i=$((i+1)); done
		wait`, strconv.Itoa(n))
	all := make([]Process, n)
	for i := range all {
		pid, err := ParsePID(c.line())
		if err != nil {
			t.Fatal(err)
		}
		if all[i], err = Lookup(pid); err != nil {
			t.Fatal(err)
		}
	}
	return c, all
}

func TestTenThousandProcessesAreWatched(t *testing.T) {
	testenv.Need(t, testenv.Pidfds)
	// The test watches each process several times, with different host names. Such a watch
	// costs as much as one of a new process, but starting a new process would take far longer.
	processes, names := 2000, 5
	if !testenv.Thorough() {
		processes = 200
	}
	processes = min(processes, fdBudget()/names-10) // a host may allow only 1,024 open files
	n := processes * names
	w, dead := newWatcher(t)
	c, some := startMany(t, processes)
	var all []Process
	for i := range names {
		for _, p := range some {
			p.Host = strconv.Itoa(i)
			all = append(all, p)
		}
	}
	began := time.Now()
	for _, p := range all {
		mustWatch(t, w, p)
	}
	took := time.Since(began)
	if got, polled := w.Len(); got != n || polled != 0 {
		t.Fatalf("%d processes are watched, %d of them polled; want %d and 0", got, polled, n)
	}
	rss := residentMB(t)
	t.Logf("%d watched within %v: %d MB resident", n, took, rss)
	if rss > 50 && !testenv.Race {
		t.Errorf("%d MB resident, want at most 50", rss)
	}
	testwait.Until(t, "the idle watcher to sleep", watcherSleeps)

	want := make(map[Process]bool, n)
	for _, p := range all {
		want[p] = true
	}
	began = time.Now()
	c.stdin.Close()
	for range all {
		select {
		case p := <-dead:
			if !want[p] {
				t.Fatalf("the death of %+v is reported twice, or it was never watched", p)
			}
			delete(want, p)
		case <-time.After(time.Minute):
			t.Fatalf("%d deaths are not reported within a minute", len(want))
		}
	}
	t.Logf("all deaths reported within %v", time.Since(began))
}

// watcherSleeps reports whether the goroutine of a Watcher waits in Go's poller, where it uses no CPU time.
func watcherSleeps() bool {
	stacks := make([]byte, 1<<20)
	stacks = stacks[:runtime.Stack(stacks, true)]
	return slices.ContainsFunc(strings.Split(string(stacks), "\n\n"), func(stack string) bool {
		return strings.Contains(stack, "[IO wait") && strings.Contains(stack, "(*Watcher).loop")
	})
}

func residentMB(t *testing.T) int {
	t.Helper()
	text, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		t.Fatal(err)
	}
	var size, resident int
	if _, err := fmt.Sscan(string(text), &size, &resident); err != nil {
		t.Fatal(err)
	}
	return resident * os.Getpagesize() >> 20
}

// watchForTest is a program that watches the processes whose pids it reads. It prints deaths
// and warnings.
func watchForTest() {
	var mu sync.Mutex
	say := func(format string, args ...any) {
		mu.Lock()
		defer mu.Unlock()
		fmt.Printf(format+"\n", args...)
	}
	w, err := NewWatcher(func(p Process) { say("dead %d", p.PID) }, func(err error) { say("warned %v", err) })
	if err != nil {
		say("%v", err)
		return
	}
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		if in.Text() == "len" {
			all, polled := w.Len()
			say("len %d %d", all, polled)
			continue
		}
		verb, number, _ := strings.Cut(in.Text(), " ")
		pid, err := ParsePID(number)
		if err != nil {
			say("%v", err)
			return
		}
		p := Process{PID: pid}
		if verb == "unwatch" {
			w.Unwatch(p)
		} else if err := w.Watch(p); err != nil {
			say("%v", err)
		}
	}
	w.Close()
}

func TestWatcherPollsWithoutFreeDescriptors(t *testing.T) {
	testenv.Need(t, testenv.Pidfds)
	const n = 60
	c, all := startMany(t, n)
	cmd := exec.Command("/bin/sh", "-c", "ulimit -n 40; exec "+os.Args[0])
	cmd.Env = append(os.Environ(), "PIDPROBE_TEST_MAIN=watch")
	x := startCmd(t, cmd)
	for _, p := range all {
		fmt.Fprintln(x.stdin, "watch", p.PID)
	}
	if got := x.line(); !strings.HasPrefix(got, "warned ") || !strings.Contains(got, "open files") {
		t.Fatalf("the watcher printed %q, want a warning about open files", got)
	}
	fmt.Fprintln(x.stdin, "len")
	if got := x.line(); got != "len 60 30" {
		t.Fatalf("got %q, want 60 watched processes, 30 of them polled", got)
	}
	// When descriptors are free again, the watcher uses them.
	for _, p := range all[:20] {
		fmt.Fprintln(x.stdin, "unwatch", p.PID)
	}
	testwait.Until(t, "the return to pidfds", func() bool {
		fmt.Fprintln(x.stdin, "len")
		return x.line() == "len 40 10"
	})
	c.stdin.Close()
	dead := map[string]bool{}
	for range all[20:] {
		dead[x.line()] = true
	}
	for _, p := range all[20:] {
		if !dead[fmt.Sprint("dead ", p.PID)] {
			t.Errorf("the death of process %d is not reported", p.PID)
		}
	}
}

// Go's runtime raises the soft limit of open files to the hard limit, so the watcher can use
// more descriptors than the soft limit allowed.
func TestSoftLimitIsRaised(t *testing.T) {
	testenv.Need(t, testenv.Pidfds)
	_, all := startMany(t, 60)
	cmd := exec.Command("/bin/sh", "-c", "ulimit -Sn 40 && ulimit -Hn 400 && exec "+os.Args[0])
	cmd.Env = append(os.Environ(), "PIDPROBE_TEST_MAIN=watch")
	x := startCmd(t, cmd)
	for _, p := range all {
		fmt.Fprintln(x.stdin, "watch", p.PID)
	}
	fmt.Fprintln(x.stdin, "len")
	if got := x.line(); got != "len 60 0" {
		t.Errorf("got %q, want 60 watched processes, none of them polled", got)
	}
}

package freezer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// killCount returns how often the tests kill a requester. Tests that kill a guard do so a fifth
// as often.
func killCount(t *testing.T) int {
	t.Helper()
	text := os.Getenv("FREEZER_TEST_KILLS")
	if text == "" {
		return 50
	}
	n, err := strconv.Atoi(text)
	if err != nil {
		t.Fatalf("FREEZER_TEST_KILLS=%s: %v", text, err)
	}
	return n
}

// guardPIDs lists the guards that live.
func guardPIDs(tb testing.TB) (pids []int) {
	tb.Helper()
	for _, pid := range allPIDs(tb) {
		comm, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid))
		if string(comm) != guardName+"\n" {
			continue
		}
		// A killed process shows as a zombie as soon as its first thread has ended. The
		// other threads may still be in system calls, and they keep its files locked.
		threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
		if stateOf(pid) != "Z" || len(threads) > 1 {
			pids = append(pids, pid)
		}
	}
	return pids
}

// startTreeOfFour starts a process with three children.
func startTreeOfFour(tb testing.TB) *roleProcess {
	tb.Helper()
	return startRole(tb, "sleepers 3")
}

func awaitThaw(tb testing.TB) {
	tb.Helper()
	testwait.Until(tb, "the thaw", func() bool { return countStopped(tb) == 0 && len(guardPIDs(tb)) == 0 })
}

func TestThawAfterRequesterKilled(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	delays := thawDelays{}
	freezeTime := time.Duration(0) // how long the last measured freeze took
	for i := range killCount(t) {
		r := startRole(t, fmt.Sprintf("requester %d 10m false", v.pid()))
		began := time.Now()
		if i%5 == 0 {
			if line := r.line(t); !strings.HasPrefix(line, "frozen") {
				t.Fatalf("the process printed %q, want frozen", line)
			}
			freezeTime = time.Since(began)
		} else {
			time.Sleep(time.Duration(rand.Int64N(int64(2 * freezeTime)))) // a random moment
		}
		cause := "a requester killed before it had stopped a process"
		if countStopped(t) > 0 {
			cause = "a requester killed"
		}
		r.kill()
		delays.measure(t, cause, "the thaw", func() bool { return countStopped(t) == 0 && len(guardPIDs(t)) == 0 })
		if left, _ := filepath.Glob("/run/freezer/*"); len(left) > 0 {
			t.Fatalf("guards have left these files behind: %v", left)
		}
	}
	delays.check(t, "a requester killed")
}

func TestThawAfterGuardKilled(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	for range killCount(t) / 5 {
		g, _ := mustFreeze(t, Order{Targets: []Target{Tree(v.pid())}})
		s, err := g.State()
		if err != nil {
			t.Fatal(err)
		}
		if n := countStopped(t); n != 4 {
			t.Fatalf("%d processes are stopped, want 4", n)
		}
		_ = syscall.Kill(s.Guard, syscall.SIGKILL)
		<-g.Done()
		if err := g.Err(); !errors.Is(err, ErrGuardLost) {
			t.Errorf("got %v, want %v", err, ErrGuardLost)
		}
		if n := countStopped(t); n > 0 {
			t.Fatalf("%d processes are left stopped", n)
		}
	}
}

// The guard is killed at random moments while it freezes.
func TestThawAfterGuardKilledWhileFreezing(t *testing.T) {
	needIsolation(t)
	v := startRole(t, "sleepers "+strconv.Itoa(processCount()/10))
	halfway, freezeTime := 0, 20*time.Millisecond
	// If the guard is fast, it may take many rounds until a kill comes in the middle of a freeze.
	until := time.Now().Add(time.Minute)
	for i := 0; i < killCount(t)/5 || halfway == 0 && time.Now().Before(until); i++ {
		g := mustStart(t)
		pid := guardPIDs(t)[0]
		type result struct {
			took time.Duration
			err  error
		}
		done, began := make(chan result), time.Now()
		go func() {
			_, err := g.Freeze(context.Background(), Order{Targets: []Target{Tree(v.pid())}})
			done <- result{time.Since(began), err}
		}()
		time.Sleep(time.Duration(rand.Int64N(int64(freezeTime)))) // a random moment
		_ = syscall.Kill(pid, syscall.SIGSTOP)
		testwait.Until(t, "the guard to stop", func() bool { return stateOf(pid) == "T" })
		begun := countStopped(t) > 1 // the guard itself is stopped, and counts as one
		_ = syscall.Kill(pid, syscall.SIGKILL)
		switch r := <-done; {
		case r.err == nil:
			freezeTime = r.took
		case !errors.Is(r.err, ErrGuardLost):
			t.Error(r.err)
		case begun:
			halfway++
		default:
			// The guard was killed before it had stopped a process. On a busy machine this may
			// happen every time, so wait longer in the next round.
			freezeTime += freezeTime / 10
		}
		<-g.Done()
		if n := countStopped(t); n > 0 {
			t.Fatalf("%d processes are left stopped", n)
		}
	}
	if halfway == 0 {
		t.Error("no guard was killed while it stopped processes, so the kills prove nothing")
	}
	t.Logf("%d guards were killed while they stopped processes", halfway)
}

func TestRecoverAfterGuardAndRequesterKilled(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	for range killCount(t) / 5 {
		r := startRole(t, fmt.Sprintf("requester %d 1m false", v.pid()))
		var guard int
		var id string
		if _, err := fmt.Sscanf(r.line(t), "frozen %d %s", &guard, &id); err != nil {
			t.Fatal(err)
		}
		// Stop the guard first, so that it cannot thaw between the two kills.
		_ = syscall.Kill(guard, syscall.SIGSTOP)
		r.kill()
		_ = syscall.Kill(guard, syscall.SIGKILL)
		testwait.Until(t, "the guard's end", func() bool { return len(guardPIDs(t)) == 0 })
		if n := countStopped(t); n != 4 {
			t.Fatalf("%d processes are stopped, want 4", n)
		}
		done, err := Recover("")
		if err != nil || len(done) != 1 || done[0].Processes != 4 || done[0].ID != id {
			t.Fatalf("Recover: got %+v, %v; want 4 processes of freeze %s", done, err, id)
		}
		if n := countStopped(t); n > 0 {
			t.Fatalf("%d processes are left stopped", n)
		}
		if done, err := Recover(""); err != nil || len(done) > 0 {
			t.Fatalf("second Recover: got %+v, %v; want nothing", done, err)
		}
	}
}

// Recover continues a process only if its start time, boot and pid namespace are those in the
// journal. Otherwise the pid may belong to another process.
func TestRecoverSparesReusedPIDs(t *testing.T) {
	needIsolation(t)
	a := startRole(t, "sleepers 0")
	_ = syscall.Kill(a.pid(), syscall.SIGSTOP)
	testwait.Until(t, "the stop", func() bool { return stateOf(a.pid()) == "T" })
	s, err := procfs.Read(a.pid())
	if err != nil {
		t.Fatal(err)
	}
	dir, err := ensureDir(Dir())
	if err != nil {
		t.Fatal(err)
	}
	own := must(procfs.Read(os.Getpid()))
	self := process{own.PID, own.Start}
	for _, c := range []struct {
		name  string
		rec   record
		entry entry
		gone  bool // Recover removes the journal
		state string
	}{
		{"another start", record{Boot: bootID(), PIDNS: pidNamespace()}, entry{kind: entryPID, pid: s.PID, start: s.Start + 1}, true, "T"},
		{"another boot", record{Boot: "x", PIDNS: pidNamespace()}, entry{kind: entryPID, pid: s.PID, start: s.Start}, true, "T"},
		{"another namespace", record{Boot: bootID(), PIDNS: 7}, entry{kind: entryPID, pid: s.PID, start: s.Start}, false, "T"},
		{"no such process", record{Boot: bootID(), PIDNS: pidNamespace()}, entry{kind: entryPID, pid: 4_000_000, start: s.Start}, true, "T"},
		{"the same process", record{Boot: bootID(), PIDNS: pidNamespace()}, entry{kind: entryPID, pid: s.PID, start: s.Start}, true, "S"},
	} {
		c.rec.Guard, c.rec.Requester = self, self
		j, err := createJournal(dir, c.rec)
		if err != nil {
			t.Fatal(err)
		}
		if err := j.note(c.entry); err != nil {
			t.Fatal(err)
		}
		if done, err := Recover(dir); err != nil || len(done) > 0 {
			t.Errorf("%s, while the guard lives: got %+v, %v; want nothing", c.name, done, err)
		}
		_ = j.file.Close()
		if _, err := Recover(dir); err != nil {
			t.Errorf("%s: %v", c.name, err)
		}
		if got := stateOf(a.pid()); (got == "T") != (c.state == "T") {
			t.Errorf("%s: the process is in state %s, want %s", c.name, got, c.state)
		}
		if _, err := os.Stat(j.path); (err != nil) != c.gone {
			t.Errorf("%s: stat of the journal: %v; want it removed: %v", c.name, err, c.gone)
		}
		_ = os.Remove(j.path)
	}
}

func TestThawAtTheDeadline(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	const timeout = 3 * time.Second
	began := time.Now()
	g, _ := mustFreeze(t, Order{Targets: []Target{Tree(v.pid())}, Timeout: timeout})
	if n := countStopped(t); n != 4 && time.Since(began) < timeout {
		t.Errorf("%d processes are stopped, want 4", n)
	}
	<-g.Done()
	if err := g.Err(); !errors.Is(err, ErrDeadline) {
		t.Errorf("got %v, want %v", err, ErrDeadline)
	}
	if n := countStopped(t); n > 0 {
		t.Errorf("%d processes are left stopped", n)
	}
	if err := g.Thaw(); !errors.Is(err, ErrDeadline) {
		t.Errorf("Thaw after the deadline: got %v, want %v", err, ErrDeadline)
	}
}

func TestExtendMovesTheDeadline(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	g, _ := mustFreeze(t, Order{Targets: []Target{Tree(v.pid())}, Timeout: time.Minute})
	for _, c := range []struct {
		timeout  time.Duration
		min, max time.Duration
	}{
		{time.Hour, 59 * time.Minute, time.Hour},
		{-1, -1, -1}, // no deadline
		{time.Minute, 30 * time.Second, time.Minute},
	} {
		s, err := g.Extend(c.timeout)
		if err != nil || s.Left < c.min || s.Left > c.max {
			t.Errorf("Extend(%v): %v left, %v; want %v to %v", c.timeout, s.Left, err, c.min, c.max)
		}
	}
	s, err := g.Extend(50 * time.Millisecond)
	if err != nil || s.Left > 50*time.Millisecond {
		t.Errorf("Extend(50ms): %v left, %v", s.Left, err)
	}
	<-g.Done()
	if err := g.Err(); !errors.Is(err, ErrDeadline) || countStopped(t) > 0 {
		t.Errorf("got %v with %d stopped processes, want %v with none", err, countStopped(t), ErrDeadline)
	}
}

func TestDetachAndAdopt(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	r := startRole(t, fmt.Sprintf("requester %d 1m true", v.pid()))
	var guard int
	var id string
	if _, err := fmt.Sscanf(r.line(t), "frozen %d %s", &guard, &id); err != nil {
		t.Fatal(err)
	}
	r.kill()
	testwait.Until(t, "the detached freeze", func() bool {
		s, err := List("")
		return err == nil && len(s) == 1 && s[0].Detached
	})
	states, _ := List("")
	if s := states[0]; s.ID != id || s.Guard != guard || s.Report.Processes != 4 || s.Left > time.Minute {
		t.Errorf("List: got %+v, want 4 processes held by guard %d as freeze %s", s, guard, id)
	}
	if n := countStopped(t); n != 4 {
		t.Fatalf("%d processes are stopped, want 4", n)
	}
	if _, err := Adopt("", "0000"); !errors.Is(err, ErrThawed) {
		t.Errorf("Adopt without a freeze: got %v, want %v", err, ErrThawed)
	}
	other, err := Adopt("", id)
	if err != nil {
		t.Fatal(err)
	}
	other.Close()
	<-other.Done()
	if err := other.Thaw(); !errors.Is(err, ErrNotThawed) || errors.Is(err, ErrThawed) {
		t.Errorf("Thaw after Close: got %v, want %v", err, ErrNotThawed)
	}
	g, err := Adopt("", id)
	if err != nil {
		t.Fatal(err)
	}
	if s, err := g.Extend(time.Hour); err != nil || s.Left < 59*time.Minute || !s.Detached {
		t.Errorf("Extend: got %+v, %v", s, err)
	}
	title, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", guard))
	want := "freezer-guard: 4 processes until "
	if !strings.HasPrefix(string(title), want) || len(bytes.TrimRight(title, "\x00")) != len(want)+len("15:04:05") {
		t.Errorf("the guard's title is %q, want %q and a time", title, want)
	}
	if n := countStopped(t); n != 4 {
		t.Fatalf("%d processes are stopped, want 4", n)
	}
	mustThaw(t, g)
	awaitThaw(t)
}

// The guard is killed. Recover refuses the directory of the journals, so the targets stay frozen.
// A program that has adopted the freeze must get an error when it asks for the thaw.
func TestAdoptedFreezeThatStaysFrozenIsAnError(t *testing.T) {
	needIsolation(t)
	held, _ := mustFreeze(t, Order{Targets: []Target{Tree(startTreeOfFour(t).pid())}, Timeout: time.Minute, Detach: true})
	s := must(held.State())
	g := must(Adopt("", s.ID))
	if err := os.Chmod(Dir(), 0o755); err != nil { // so that Recover refuses the directory
		t.Fatal(err)
	}
	_ = syscall.Kill(s.Guard, syscall.SIGKILL)
	<-held.Done() // the program that started the freeze has tried to thaw, and failed
	<-g.Done()
	if err := g.thawAdopted(t.Context()); !errors.Is(err, ErrGuardLost) || countStopped(t) != 4 {
		t.Errorf("got %v with %d stopped processes, want %v with 4", err, countStopped(t), ErrGuardLost)
	}
	if err := os.Chmod(Dir(), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := ThawID(t.Context(), s.ID); err != nil || countStopped(t) > 0 {
		t.Errorf("ThawID: got %v with %d stopped processes, want <nil> with none", err, countStopped(t))
	}
}

// A detached freeze is thawed if the context ends after the guard has frozen the target, but
// before Freeze gets the answer.
func TestCancelledDetachedFreezeIsThawed(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	sock, err := startGuard(must(ensureDir(Dir())))
	if err != nil {
		t.Fatal(err)
	}
	_, pidfd, err := sock.receive()
	if err != nil {
		t.Fatal(err)
	}
	// This Guard has no channel for answers, so Freeze never gets its answer.
	g := &Guard{dir: Dir(), sock: sock, pidfd: pidfd, done: make(chan struct{})}
	go g.listen()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() {
		_, err := g.Freeze(ctx, Order{Targets: []Target{Tree(v.pid())}, Detach: true, Timeout: time.Hour})
		ended <- err
	}()
	testwait.Until(t, "the guard to have frozen", func() bool {
		states, err := List("")
		if err != nil || len(states) != 1 {
			return false
		}
		other, err := Adopt("", states[0].ID)
		if err != nil {
			return false
		}
		defer other.Close()
		_, err = other.State() // State fails until everything is frozen
		return err == nil
	})
	cancel()
	testwait.Until(t, "the end of Freeze", func() bool { return len(ended) == 1 })
	if err := <-ended; !errors.Is(err, context.Canceled) || errors.Is(err, ErrNotThawed) || countStopped(t) != 0 {
		t.Errorf("got %v with %d stopped processes, want %v with none", err, countStopped(t), context.Canceled)
	}
}

func TestDetachedFreezeEndsAtTheDeadline(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	retryWithLongerTimeout(t, 500*time.Millisecond, func(timeout time.Duration) error {
		r := startRole(t, fmt.Sprintf("requester %d %v true", v.pid(), timeout))
		line := r.line(t)
		if strings.Contains(line, ErrDeadline.Error()) {
			return ErrDeadline
		}
		if !strings.HasPrefix(line, "frozen") {
			return errors.New(line)
		}
		r.kill()
		return nil
	})
	awaitThaw(t)
}

// The thaw succeeds even if another program has removed the guards' files during the freeze.
func TestThawWithoutAJournalSucceeds(t *testing.T) {
	needIsolation(t)
	g, _ := mustFreeze(t, Order{Targets: []Target{Tree(startTreeOfFour(t).pid())}, Timeout: time.Minute})
	if err := os.RemoveAll(Dir()); err != nil {
		t.Fatal(err)
	}
	mustThaw(t, g)
	awaitThaw(t)
}

func TestTerminatedGuardThaws(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	g, _ := mustFreeze(t, Order{Targets: []Target{Tree(v.pid())}})
	_ = syscall.Kill(guardPIDs(t)[0], syscall.SIGTERM)
	<-g.Done()
	if err := g.Err(); !errors.Is(err, ErrThawed) || countStopped(t) > 0 {
		t.Errorf("got %v with %d stopped processes, want %v with none", err, countStopped(t), ErrThawed)
	}
}

func TestCancelledFreezeLeavesNothingStopped(t *testing.T) {
	needIsolation(t)
	v := startRole(t, "sleepers "+strconv.Itoa(processCount()/10))
	for i := range 5 {
		ctx, cancel := context.WithTimeout(context.Background(), time.Duration(i)*3*time.Millisecond)
		g := mustStart(t)
		_, err := g.Freeze(ctx, Order{Targets: []Target{Tree(v.pid())}})
		if err != nil && !errors.Is(err, context.DeadlineExceeded) {
			t.Error(err)
		}
		cancel()
		_ = g.Thaw()
		if n := countStopped(t); n > 0 {
			t.Fatalf("%d processes are left stopped", n)
		}
	}
}

func TestFreezeThawOfAnInvalidOrderLeavesNoGuard(t *testing.T) {
	needIsolation(t)
	if err := FreezeThaw(t.Context(), Order{}, func() error { return nil }); !errors.Is(err, ErrOrder) {
		t.Errorf("got %v, want %v", err, ErrOrder)
	}
	awaitThaw(t)
}

func TestFreezeThaw(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	o := Order{Targets: []Target{Tree(v.pid())}}
	check := func() {
		if n := countStopped(t); n != 4 {
			t.Errorf("%d processes are stopped, want 4", n)
		}
	}
	broken := errors.New("broken")
	for _, want := range []error{nil, broken} {
		if err := FreezeThaw(t.Context(), o, func() error { check(); return want }); !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
		if n := countStopped(t); n > 0 {
			t.Errorf("%d processes are left stopped", n)
		}
	}
	func() {
		defer func() {
			if p := recover(); p != broken {
				t.Errorf("the panic is %v, want %v", p, broken)
			}
			if n := countStopped(t); n > 0 {
				t.Errorf("%d processes are left stopped", n)
			}
		}()
		_ = FreezeThaw(t.Context(), o, func() error { check(); panic(broken) })
	}()
	retryWithLongerTimeout(t, 200*time.Millisecond, func(timeout time.Duration) error {
		o.Timeout = timeout
		err := FreezeThaw(t.Context(), o, func() error {
			testwait.Until(t, "the deadline", func() bool { return countStopped(t) == 0 })
			return broken
		})
		if errors.Is(err, ErrDeadline) && errors.Is(err, broken) {
			return nil
		}
		return err
	})
	o.Timeout = 0
	ctx, cancel := context.WithCancel(t.Context())
	err := FreezeThaw(ctx, o, func() error {
		cancel()
		testwait.Until(t, "the thaw", func() bool { return countStopped(t) == 0 })
		return nil
	})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want %v", err, context.Canceled)
	}
}

// The test makes the guard hang, so that the thaw lasts until the signal has arrived.
func TestFreezeThawReportsASignalDuringTheThaw(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	a := startRole(t, fmt.Sprintf("freezethaw %d", v.pid()))
	if line := a.line(t); line != "frozen" {
		t.Fatalf("the process printed %q, want frozen", line)
	}
	guards := guardPIDs(t)
	if len(guards) != 1 {
		t.Fatalf("there are %d guards, want 1", len(guards))
	}
	dir := newCgroup(t, guards[0])
	set := func(text string) {
		if err := os.WriteFile(dir+"/cgroup.freeze", []byte(text), 0); err != nil {
			t.Fatal(err)
		}
	}
	set("1")
	testwait.Until(t, "the guard to hang", func() bool { return cgroupFrozen(t, dir) })
	_ = a.stdin.Close()
	time.Sleep(200 * time.Millisecond) // the thaw begins
	_ = a.cmd.Process.Signal(syscall.SIGTERM)
	time.Sleep(50 * time.Millisecond) // the signal arrives
	set("0")
	if line, want := a.line(t), "over: "+(&Interrupt{syscall.SIGTERM}).Error(); line != want {
		t.Errorf("the process printed %q, want %q", line, want)
	}
	awaitThaw(t)
}

func TestFreezeThawEndsAtASignal(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	for _, s := range Signals {
		a := startRole(t, fmt.Sprintf("freezethaw %d", v.pid()))
		if line := a.line(t); line != "frozen" {
			t.Fatalf("the process printed %q, want frozen", line)
		}
		_ = a.cmd.Process.Signal(s)
		testwait.Until(t, "the thaw", func() bool { return countStopped(t) == 0 })
		_ = a.stdin.Close()
		if line := a.line(t); line != "over: "+(&Interrupt{s}).Error() {
			t.Errorf("%v: the process printed %q, want the word over and the signal", s, line)
		}
		_ = a.cmd.Wait()
	}
	// Also interrupt it at random moments.
	for range killCount(t) / 5 {
		a := startRole(t, fmt.Sprintf("freezethaw %d", v.pid()))
		time.Sleep(time.Duration(rand.Int64N(int64(20 * time.Millisecond))))
		_ = a.cmd.Process.Signal(syscall.SIGTERM)
		_ = a.stdin.Close()
		_ = a.cmd.Wait()
		awaitThaw(t)
	}
}

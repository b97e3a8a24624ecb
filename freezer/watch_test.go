package freezer

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testwait"
)

// When the guard of a detached freeze is killed, an executor thaws at once. It makes no
// difference whether the freeze or the executor began first, or whether another executor was
// killed before.
func TestExecutorThawsForDeadGuards(t *testing.T) {
	needIsolation(t)
	point := newFS(t, "ext4")
	v := startTreeOfFour(t)
	for _, c := range []struct {
		name   string
		role   string
		before bool // the freeze begins before the executor
	}{
		{"file system, frozen before the executor starts", "fsholder 1m true " + point, true},
		{"file system, frozen later", "fsholder 1m true " + point, false},
		{"processes, frozen before the executor starts", fmt.Sprintf("requester %d 1m true", v.pid()), true},
		{"processes, frozen later", fmt.Sprintf("requester %d 1m true", v.pid()), false},
	} {
		var x *Executor
		var l *logbook
		if !c.before {
			x, l = newExecutor(t, nil)
		} else {
			// First kill an executor that holds a freeze.
			e := startRole(t, "executor freeze "+treeSpec(v.pid()))
			if line := e.line(t); line != "frozen" {
				t.Fatalf("the executor printed %q, want frozen", line)
			}
			e.kill()
			awaitThaw(t)
		}
		r := startRole(t, c.role)
		var guard int
		if _, err := fmt.Sscanf(r.line(t), "frozen %d", &guard); err != nil {
			t.Fatal(err)
		}
		r.kill()
		if c.before {
			x, l = newExecutor(t, nil)
		}
		testwait.Until(t, "the freeze to be detached", func() bool { return len(must(x.Detached())) == 1 })
		if !frozenFS(t, point) && countStopped(t) != 4 {
			t.Errorf("%s: nothing is frozen", c.name)
		}
		_ = syscall.Kill(guard, syscall.SIGKILL)
		testwait.Until(t, "the thaw", func() bool { return !frozenFS(t, point) && countStopped(t) == 0 })
		awaitNoLeftovers(t)
		testwait.Until(t, "a line in the log", func() bool { return l.has("thawed what a killed guard had left frozen") })
		if c.before && !l.has("watching a detached freeze") {
			t.Errorf("%s: the log does not name the freeze that was there before: %q", c.name, l.lines)
		}
		if err := x.Close(); err != nil {
			t.Error(err)
		}
	}
}

// writeStuckJournal writes a killed guard's journal, with the ID "lost". The journal lists a
// frozen file system on a device that does not exist. The device's path is a regular file, which
// makes every thaw fail. Once the test removes that file, the file system counts as gone.
func writeStuckJournal(t *testing.T) (dir, device string) {
	device = filepath.Join(t.TempDir(), "device")
	text, err := marshalRecord(&record{
		Version: journalVersion, ID: "lost", Boot: bootID(), PIDNS: pidNamespace(),
		Guard: process{1 << 30, 1}, Requester: process{1 << 30, 1},
	})
	text = entry{kind: entryFS, inode: unix.Mkdev(4000, 1), source: "ext4 " + device, path: "/gone"}.append(text)
	dir = must(ensureDir(Dir()))
	whole := filepath.Join(dir, "lost.new") // a running executor must not see a part of the journal
	if err := errors.Join(err, os.WriteFile(device, nil, 0o600), os.WriteFile(whole, text, 0o600), os.Rename(whole, filepath.Join(dir, "lost"+journalSuffix))); err != nil {
		t.Fatal(err)
	}
	return dir, device
}

func TestOrderOfAKilledGuardDoesNotWaitForAnotherJournal(t *testing.T) {
	needIsolation(t)
	x, _ := newExecutor(t, nil)
	p, _ := prepareAndFreeze(t, x, ActionFreeze, treeSpec(startTreeOfFour(t).pid()), -1)
	dir, device := writeStuckJournal(t)
	_ = syscall.Kill(must(p.guard.State()).Guard, syscall.SIGKILL)
	testwait.Until(t, "the end of the order", func() bool { return p.Cause() == CauseGuard })
	if n := countStopped(t); n > 0 || !hasJournal(dir, "lost") {
		t.Errorf("got %d stopped processes, other journal exists: %v; want 0, true", n, hasJournal(dir, "lost"))
	}
	_ = os.Remove(device)
	if _, err := Recover(""); err != nil {
		t.Error(err)
	}
	awaitNoLeftovers(t)
}

// An executor starts although it cannot thaw what a killed guard has left frozen. It tries
// again until it can.
func TestExecutorStartsAlthoughSomethingStaysFrozen(t *testing.T) {
	needIsolation(t)
	dir, device := writeStuckJournal(t)
	x, l := newExecutor(t, nil)
	if !l.has("cannot thaw what a killed guard has left frozen") || !hasJournal(dir, "lost") {
		t.Errorf("the log has %q, want the failed thaw", l.lines)
	}
	if err := os.Remove(device); err != nil {
		t.Fatal(err)
	}
	awaitNoLeftovers(t)
	if err := x.Close(); err != nil {
		t.Error(err)
	}
}

// If the guards' directory is removed, the executor makes and watches a new one.
func TestGuardDirectoryIsMadeAgain(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	x, _ := newExecutor(t, nil)
	if err := os.RemoveAll(Dir()); err != nil {
		t.Fatal(err)
	}
	testwait.Until(t, "the directory", func() bool {
		_, err := os.Stat(Dir())
		return err == nil
	})
	r := startRole(t, fmt.Sprintf("requester %d 1m true", v.pid()))
	var guard int
	if _, err := fmt.Sscanf(r.line(t), "frozen %d", &guard); err != nil {
		t.Fatal(err)
	}
	r.kill()
	_ = syscall.Kill(guard, syscall.SIGKILL)
	awaitThaw(t)
	_ = x.Close()
}

// A closed executor leaves detached freezes as they are.
func TestClosedExecutorLeavesDetachedGuards(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	x, _ := newExecutor(t, nil)
	r := startRole(t, fmt.Sprintf("requester %d 1m true", v.pid()))
	r.line(t)
	if err := x.Close(); err != nil {
		t.Error(err)
	}
	if n := countStopped(t); n != 4 {
		t.Errorf("%d processes are stopped, want 4", n)
	}
	all, err := List("")
	if err != nil || len(all) != 1 {
		t.Fatalf("List: got %+v, %v; want one freeze", all, err)
	}
	g, err := Adopt("", all[0].ID)
	if err != nil {
		t.Fatal(err)
	}
	mustThaw(t, g)
}

// A guard that was stopped by a signal still thaws. Its requester sends it SIGCONT for Extend,
// State and Thaw. An executor sends it SIGCONT after the deadline.
func TestStoppedGuardStillThaws(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	// stop stops a guard. It returns an error if the guard has already thawed.
	stop := func(g *Guard) error {
		s, err := g.State()
		if err != nil {
			return err
		}
		_ = syscall.Kill(s.Guard, syscall.SIGSTOP)
		testwait.Until(t, "the guard to stop", func() bool { return g.Err() != nil || stateOf(s.Guard) == "T" })
		return g.Err()
	}
	tree := Order{Targets: []Target{Tree(v.pid())}, Timeout: time.Minute}
	g, _ := mustFreeze(t, tree)
	if err := stop(g); err != nil {
		t.Fatal(err)
	}
	if s, err := g.Extend(time.Minute); err != nil || s.Left < time.Second {
		t.Errorf("Extend: got %+v, %v", s, err)
	}
	if err := stop(g); err != nil {
		t.Fatal(err)
	}
	mustThaw(t, g)

	retryWithLongerTimeout(t, 500*time.Millisecond, func(timeout time.Duration) error {
		tree.Timeout = timeout
		g = mustStart(t)
		if _, err := g.Freeze(t.Context(), tree); err != nil {
			return err
		}
		return stop(g)
	})
	testwait.Until(t, "the freeze to be overdue", func() bool {
		s, err := List("")
		return err == nil && len(s) == 1 && s[0].Overdue > 0
	})
	if n := countStopped(t); n != 5 {
		t.Errorf("%d processes are stopped, want 5 with the guard", n)
	}
	_, _ = newExecutor(t, nil)
	<-g.Done()
	if err := g.Err(); !errors.Is(err, ErrDeadline) {
		t.Errorf("got %v, want %v", err, ErrDeadline)
	}
	awaitThaw(t)
}

package freezer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// newHooksDir makes a directory of shell scripts. Each script first writes its name and its
// argument to a file. The second result is the path of this file.
func newHooksDir(tb testing.TB, scripts map[string]string) (dir, calls string) {
	tb.Helper()
	dir, calls = tb.TempDir(), filepath.Join(tb.TempDir(), "said")
	for name, body := range scripts {
		text := fmt.Sprintf("#!/bin/sh\necho ${0##*/} $1 >>%s\n%s\n", calls, body)
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o755); err != nil {
			tb.Fatal(err)
		}
	}
	return dir, calls
}

// hookCalls returns what the scripts of newHooksDir have written to the file, as one line.
func hookCalls(tb testing.TB, file string) string {
	tb.Helper()
	text, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		tb.Fatal(err)
	}
	return strings.ReplaceAll(strings.TrimSpace(string(text)), "\n", ", ")
}

func TestHooks(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	env := `echo "$LOCKERD_ORDER $LOCKERD_ACTION $LOCKERD_TARGETS" >` + filepath.Join(t.TempDir(), "env")
	for _, c := range []struct {
		name    string
		scripts map[string]string
		limit   time.Duration // 0 means a minute
		err     string
		want    string
		logged  string
	}{
		{
			name:    "none",
			scripts: nil,
		},
		{
			name:    "by name, and in reverse for the thaw",
			scripts: map[string]string{"20-b": "", "10-a": env, "30-c": ""},
			want:    "10-a freeze, 20-b freeze, 30-c freeze, 30-c thaw, 20-b thaw, 10-a thaw",
		},
		{
			name:    "one fails",
			scripts: map[string]string{"1": "", "2": "echo one; echo no space left; [ $1 = thaw ]", "3": ""},
			err:     `hook 2 freeze: exit status 1: "no space left"`,
			want:    "1 freeze, 2 freeze, 2 thaw, 1 thaw",
		},
		{
			name:    "one hangs, with a child that hangs",
			scripts: map[string]string{"1": "", "2": "[ $1 = thaw ] || { sleep 1000 & sleep 1000; }"},
			limit:   3 * time.Second,
			err:     "hook 2 freeze did not end within 3s",
			want:    "1 freeze, 2 freeze, 2 thaw, 1 thaw",
		},
		{
			name:    "a child of the hook runs on",
			scripts: map[string]string{"1": "[ $1 = thaw ] || sleep 1000 >/dev/null 2>&1 &"},
			want:    "1 freeze, 1 thaw",
		},
		{
			name:    "the thaw fails",
			scripts: map[string]string{"1": "", "2": "[ $1 = freeze ]", "3": ""},
			want:    "1 freeze, 2 freeze, 3 freeze, 3 thaw, 2 thaw, 1 thaw",
			logged:  "hook 2 thaw: exit status 1",
		},
	} {
		dir, calls := newHooksDir(t, c.scripts)
		for name, mode := range map[string]os.FileMode{".hidden": 0o755, "README": 0o644} {
			if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\nexit 1\n"), mode); err != nil {
				t.Fatal(err)
			}
		}
		// Emacs makes such a dangling link beside a file that has unsaved changes.
		if err := os.Symlink("root@host.1234", filepath.Join(dir, ".#1")); err != nil {
			t.Fatal(err)
		}
		x, l := newExecutor(t, func(e *ExecutorConfig) { e.HooksDir, e.HookTimeout = dir, cmp.Or(c.limit, time.Minute) })
		p, err := x.Prepare(t.Context(), 42, ActionFreeze, []byte(treeSpec(v.pid())), 0, 0)
		if err == nil {
			before := hookCalls(t, calls)
			if countStopped(t) > 0 || strings.Contains(before, "thaw") || strings.Count(before, "freeze") != len(c.scripts) {
				t.Errorf("%s: before the freeze, the hooks were called %q, and %d processes are stopped", c.name, before, countStopped(t))
			}
			if _, err := p.Freeze(t.Context()); err != nil {
				t.Fatal(err)
			}
			if got := hookCalls(t, calls); got != before || countStopped(t) != 4 {
				t.Errorf("%s: after the freeze, the calls are %q, and %d processes are stopped", c.name, got, countStopped(t))
			}
			if err := p.Thaw(); err != nil {
				t.Fatal(err)
			}
		}
		if text := fmt.Sprint(err); (c.err == "") != (err == nil) || c.err != "" && (text != c.err || !errors.Is(err, ErrHook)) {
			t.Errorf("%s: got %v, want %s", c.name, err, c.err)
		}
		if err := x.Close(); err != nil { // it waits for the hooks
			t.Error(err)
		}
		if got := hookCalls(t, calls); got != c.want {
			t.Errorf("%s: the calls are %q, want %q", c.name, got, c.want)
		}
		if c.logged != "" && !l.has(c.logged) {
			t.Errorf("%s: the log has %q, want %q", c.name, l.lines, c.logged)
		}
		if n := countStopped(t); n > 0 {
			t.Fatalf("%s: %d processes are left stopped", c.name, n)
		}
		awaitNoLeftovers(t)
	}
	text, err := os.ReadFile(env[strings.Index(env, ">")+1:])
	if want := fmt.Sprintf("42 freeze tree %d\n", v.pid()); err != nil || string(text) != want {
		t.Errorf("the hook's environment has %q (%v), want %q", text, err, want)
	}
}

// Hooks do not ignore SIGPIPE, even if the program that runs them, such as lockerd, does.
func TestHooksGetSIGPIPE(t *testing.T) {
	needIsolation(t)
	signal.Ignore(syscall.SIGPIPE)
	defer signal.Reset(syscall.SIGPIPE)
	v := startTreeOfFour(t)
	dir, _ := newHooksDir(t, map[string]string{"1": "! sh -c 'kill -PIPE $$'"}) // fails if the inner shell survives
	x, _ := newExecutor(t, func(c *ExecutorConfig) { c.HooksDir = dir })
	if _, err := x.Prepare(t.Context(), 1, ActionFreeze, []byte(treeSpec(v.pid())), 0, 0); err != nil {
		t.Error(err)
	}
}

// If the caller's deadline ends a hook, the error does not blame the hook's own timeout.
func TestHookEndedByCallersDeadline(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	dir, calls := newHooksDir(t, map[string]string{"1": "[ $1 = thaw ] || exec sleep 1000"})
	x, _ := newExecutor(t, func(c *ExecutorConfig) { c.HooksDir, c.HookTimeout = dir, time.Hour })
	// On a busy machine, a short deadline may pass before the hook starts.
	for limit := 200 * time.Millisecond; hookCalls(t, calls) == ""; limit *= 2 {
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		_, err := x.Prepare(ctx, 1, ActionFreeze, []byte(treeSpec(v.pid())), 0, 0)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("got %v, want %v", err, context.DeadlineExceeded)
		}
	}
}

// A hook is refused if a user other than root could have written it.
func TestHooksWritableByOthersAreRefused(t *testing.T) {
	needIsolation(t)
	for _, c := range []struct {
		name   string
		change func(dir string) error
		want   string
	}{
		{"only root may write", func(string) error { return nil }, ""},
		{"the group may write a hook", func(dir string) error { return os.Chmod(dir+"/1", 0o775) }, "users other than root may write to"},
		{"all may write a hook", func(dir string) error { return os.Chmod(dir+"/1", 0o757) }, "users other than root may write to"},
		{"another user owns a hook", func(dir string) error { return os.Chown(dir+"/1", 65534, 0) }, "owned by user 65534"},
		{"all may write the directory", func(dir string) error { return os.Chmod(dir, 0o777) }, "users other than root may write to"},
		{"all may write the sticky directory", func(dir string) error { return os.Chmod(dir, 0o777|os.ModeSticky) }, "users other than root may write to"},
		{"another user owns the directory", func(dir string) error { return os.Chown(dir, 65534, 0) }, "owned by user 65534"},
		{"all may write the parent directory", func(dir string) error { return os.Chmod(filepath.Dir(dir), 0o777) }, "users other than root may write to"},
		{"another user owns the target of a link", func(dir string) error {
			other := filepath.Join(filepath.Dir(dir), "other")
			return errors.Join(os.WriteFile(other, []byte("#!/bin/sh\n"), 0o755), os.Chown(other, 65534, 0), os.Symlink(other, dir+"/2"))
		}, "owned by user 65534"},
		{"a link leads over a link of another user", func(dir string) error {
			top := filepath.Dir(dir)
			return errors.Join(os.Symlink(dir, top+"/current"), os.Lchown(top+"/current", 65534, 0), os.Symlink("../current/1", dir+"/2"))
		}, "owned by user 65534"},
		{"a link leads over a directory of another user", func(dir string) error {
			home := filepath.Join(filepath.Dir(dir), "home")
			return errors.Join(os.Mkdir(home, 0o755), os.Symlink(dir, home+"/current"), os.Chown(home, 65534, 0), os.Symlink("../home/current/1", dir+"/2"))
		}, "owned by user 65534"},
		{"a link of root", func(dir string) error {
			top := filepath.Dir(dir)
			return errors.Join(os.Symlink("hooks/", top+"/current"), os.Symlink("../current/../hooks/1", dir+"/2"))
		}, ""},
		{"a link to itself", func(dir string) error { return errors.Join(os.RemoveAll(dir), os.Symlink("hooks", dir)) }, "too many levels of symbolic links"},
		{"a link to a missing hook", func(dir string) error { return os.Symlink("missing", dir+"/2") }, "no such file"},
		{"no directory", func(dir string) error { return os.RemoveAll(dir) }, "no such file"},
	} {
		top, _ := newHooksDir(t, nil)
		dir := filepath.Join(top, "hooks")
		if err := errors.Join(os.Mkdir(dir, 0o755), os.WriteFile(dir+"/1", []byte("#!/bin/sh\n"), 0o755), c.change(dir)); err != nil {
			t.Fatal(err)
		}
		x, err := NewExecutor(ExecutorConfig{FS: true, HooksDir: dir})
		switch {
		case c.want == "" && err != nil:
			t.Errorf("%s: got %v, want no error", c.name, err)
		case c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want) || !errors.Is(err, ErrHook)):
			t.Errorf("%s: got %v, want %q", c.name, err, c.want)
		}
		if err == nil {
			// The hooks are checked again for each order.
			if err := os.Chmod(dir+"/1", 0o777); err != nil {
				t.Fatal(err)
			}
			point := newFS(t, "ext4")
			if _, err := x.Prepare(t.Context(), 1, ActionFSFreeze, []byte(fsSpec(point)), 0, 0); !errors.Is(err, ErrHook) {
				t.Errorf("after a later change: got %v, want %v", err, ErrHook)
			}
			_ = x.Close()
		}
	}
}

// companionPID returns the process that runs the hooks of the only order.
func companionPID(tb testing.TB) int {
	tb.Helper()
	for _, g := range guardsWithJournals() {
		if procfs.Of(g.pid).Name() == companionName {
			return int(g.pid)
		}
	}
	tb.Fatal("no process runs the hooks")
	return 0
}

// killWithCompanion kills an executor and its companion, as the end of their cgroup would.
func killWithCompanion(tb testing.TB, killExecutor func()) {
	tb.Helper()
	companion := companionPID(tb)
	_ = syscall.Kill(companion, syscall.SIGSTOP)
	testwait.Until(tb, "the companion to stop", func() bool { return stateOf(companion) == "T" })
	killExecutor()
	_ = syscall.Kill(companion, syscall.SIGKILL)
	testwait.Until(tb, "the companion's end", func() bool {
		s, err := procfs.Read(companion)
		return err != nil || s.Ended()
	})
}

// A hook's client prints during the freeze and after the thaw, even if the executor is dead by then.
func TestClientOfAHookLivesUntilItEndsByItself(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	for _, target := range []string{treeSpec(v.pid()), `{"targets":[{"kind":"machine"}]}`} {
		file := filepath.Join(t.TempDir(), "client")
		dir, calls := newHooksDir(t, map[string]string{"1": fmt.Sprintf(
			`[ $1 = thaw ] || { until [ -e %[1]s.go ]; do sleep 0.02; done; seq 100000 && touch %[1]s.done; } &`, file)})
		e := startRole(t, "executor freeze "+target+" "+dir)
		if line := e.line(t); line != "frozen" {
			t.Fatalf("the executor printed %q, want frozen", line)
		}
		if s := stateOf(companionPID(t)); s == "T" {
			t.Errorf("%s has stopped the companion", target)
		}
		e.kill()
		testwait.Until(t, "the thaw hook", func() bool { return hookCalls(t, calls) == "1 freeze, 1 thaw" })
		awaitNoLeftovers(t)
		if err := os.WriteFile(file+".go", nil, 0o600); err != nil {
			t.Fatal(err)
		}
		testwait.Until(t, "the client's output", func() bool {
			_, err := os.Stat(file + ".done")
			return err == nil
		})
	}
}

// Without any executor, the thaw hooks follow the thaw, even if the guard is killed too.
func TestThawHooksNeedNeitherExecutorNorGuard(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	dir, calls := newHooksDir(t, map[string]string{"1": fmt.Sprintf(`grep -q stopped /proc/%d/status && echo too early >>$0.log; true`, v.pid())})
	e := startRole(t, "executor freeze "+treeSpec(v.pid())+" "+dir)
	if line := e.line(t); line != "frozen" {
		t.Fatalf("the executor printed %q, want frozen", line)
	}
	guard := must(List(""))[0].Guard
	_ = syscall.Kill(guard, syscall.SIGSTOP)
	testwait.Until(t, "the guard to stop", func() bool { return stateOf(guard) == "T" })
	e.kill()
	_ = syscall.Kill(guard, syscall.SIGKILL)
	testwait.Until(t, "the thaw hook", func() bool { return hookCalls(t, calls) == "1 freeze, 1 thaw" })
	awaitNoLeftovers(t)
	if got := hookCalls(t, dir+"/1.log"); got != "" || countStopped(t) > 0 {
		t.Errorf("the hook says %q, and %d processes are stopped", got, countStopped(t))
	}
}

func TestFreezeEndsWithTheCompanionOfItsHooks(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	dir, calls := newHooksDir(t, map[string]string{"1": ""})
	x, _ := newExecutor(t, func(c *ExecutorConfig) { c.HooksDir = dir })
	p, _ := prepareAndFreeze(t, x, ActionFreeze, treeSpec(v.pid()), -1)
	_ = syscall.Kill(companionPID(t), syscall.SIGKILL)
	testwait.Until(t, "the thaw hook", func() bool { return hookCalls(t, calls) == "1 freeze, 1 thaw" })
	if p.Cause() != CauseGuard || countStopped(t) > 0 {
		t.Errorf("got the cause %q and %d stopped processes, want %q and none", p.Cause(), countStopped(t), CauseGuard)
	}
	awaitNoLeftovers(t)
}

func TestThawHooksRunIfTheExecutorHangsBeforeTheFreeze(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	dir, calls := newHooksDir(t, map[string]string{"1": ""})
	x, _ := newExecutor(t, func(c *ExecutorConfig) { c.HooksDir = dir })
	x.hooks.prepareLimit = 100 * time.Millisecond
	_, _ = x.Prepare(t.Context(), 1, ActionFreeze, []byte(treeSpec(v.pid())), 0, time.Hour) // fails on a slow host
	testwait.Until(t, "the thaw hook", func() bool { return hookCalls(t, calls) == "1 freeze, 1 thaw" })
	awaitNoLeftovers(t)
}

// A slow hook with "thaw" must not undo the preparation for the next order.
func TestHooksOfSuccessiveOrdersKeepTheirOrder(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	dir, calls := newHooksDir(t, map[string]string{"1": "", "2": "[ $1 = freeze ] || sleep 0.2"})
	x, _ := newExecutor(t, func(c *ExecutorConfig) { c.HooksDir = dir })
	for range 2 {
		p, _ := prepareAndFreeze(t, x, ActionFreeze, treeSpec(v.pid()), -1)
		if err := p.Thaw(); err != nil {
			t.Fatal(err)
		}
	}
	if err := x.Close(); err != nil {
		t.Error(err)
	}
	const once = "1 freeze, 2 freeze, 2 thaw, 1 thaw"
	if got := hookCalls(t, calls); got != once+", "+once {
		t.Errorf("the calls are %q, want twice %q", got, once)
	}
}

// If an executor and its companion are killed after the freeze hooks, the next executor calls the thaw
// hooks.
func TestThawHooksRunAfterKilledExecutor(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	for _, when := range []string{"frozen", "at the second hook"} {
		second := "true"
		if when != "frozen" {
			second = "[ $1 = thaw ] || sleep 1000"
		}
		dir, calls := newHooksDir(t, map[string]string{"1": "", "2": second, "3": ""})
		e := startRole(t, "executor freeze "+treeSpec(v.pid())+" "+dir)
		want := "1 freeze, 2 freeze, 2 thaw, 1 thaw"
		if when == "frozen" {
			want = "1 freeze, 2 freeze, 3 freeze, 3 thaw, 2 thaw, 1 thaw"
			if line := e.line(t); line != "frozen" {
				t.Fatalf("the executor printed %q, want frozen", line)
			}
		} else {
			testwait.Until(t, "the second hook", func() bool { return strings.HasSuffix(hookCalls(t, calls), "2 freeze") })
		}
		// While the first executor lives, another executor does not call thaw hooks for it.
		x, _ := newExecutor(t, func(c *ExecutorConfig) { c.HooksDir = dir })
		if err := x.Close(); err != nil {
			t.Error(err)
		}
		if got := hookCalls(t, calls); strings.Contains(got, "thaw") {
			t.Errorf("%s: the calls are %q, and the first executor still lives", when, got)
		}
		killWithCompanion(t, e.kill)
		x, _ = newExecutor(t, func(c *ExecutorConfig) { c.HooksDir = dir })
		testwait.Until(t, "the last thaw hook", func() bool { return strings.HasSuffix(hookCalls(t, calls), "1 thaw") })
		if err := x.Close(); err != nil {
			t.Error(err)
		}
		if got := hookCalls(t, calls); got != want {
			t.Errorf("%s: the calls are %q, want %q", when, got, want)
		}
		awaitThaw(t)
	}
}

// If an executor is killed while a freeze hook runs, that hook is killed before the thaw hooks
// are called. Otherwise the freeze hook could stop a service that a thaw hook has restarted.
func TestHookEndsWithItsKilledExecutor(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	for _, c := range []struct {
		name, freeze  string
		withCompanion bool
	}{
		{"the hook", "echo $$ >%s; sleep 1000", false},
		{"a child that the hook waits for", "sh -c 'echo $$ >%s; sleep 1000; exit'; exit", false},
		{"such a child of a killed companion", "sh -c 'echo $$ >%s; sleep 1000; exit'; exit", true},
	} {
		file := filepath.Join(t.TempDir(), "pid")
		dir, calls := newHooksDir(t, map[string]string{"1": "[ $1 = thaw ] || { " + fmt.Sprintf(c.freeze, file) + "; }"})
		e := startRole(t, "executor freeze "+treeSpec(v.pid())+" "+dir)
		pid := 0
		testwait.Until(t, "the hook", func() bool {
			text, _ := os.ReadFile(file)
			n, _ := fmt.Sscanf(string(text), "%d\n", &pid)
			return n == 1
		})
		// Kill the executor only when its .hooks file in /run/freezer has the hook's process
		// group, because the next executor reads the group there.
		testwait.Until(t, "the hook's group", func() bool {
			found, _ := filepath.Glob("/run/freezer/*" + hooksSuffix)
			text, _ := os.ReadFile(strings.Join(found, ""))
			return strings.Contains(string(text), "group ")
		})
		if c.withCompanion {
			killWithCompanion(t, e.kill)
		} else {
			e.kill()
		}
		x, _ := newExecutor(t, func(c *ExecutorConfig) { c.HooksDir = dir })
		testwait.Until(t, "the thaw hook", func() bool { return strings.HasSuffix(hookCalls(t, calls), "thaw") })
		if s := stateOf(pid); s != "" && s != "Z" {
			t.Errorf("%s: the process is in state %s, and the thaw hook runs already", c.name, s)
		}
		if err := x.Close(); err != nil {
			t.Error(err)
		}
		if got := hookCalls(t, calls); got != "1 freeze, 1 thaw" {
			t.Errorf("%s: the calls are %q, want a freeze and a thaw", c.name, got)
		}
		awaitThaw(t)
		awaitNoLeftovers(t)
	}
}

// A daemon that a hook has started survives the death of the executor.
func TestDaemonStartedByAHookLivesOn(t *testing.T) {
	needIsolation(t)
	v := startTreeOfFour(t)
	file := filepath.Join(t.TempDir(), "pid")
	dir, _ := newHooksDir(t, map[string]string{"1": "[ $1 = thaw ] || { sleep 1000 >/dev/null 2>&1 & echo $! >" + file + "; }"})
	e := startRole(t, "executor freeze "+treeSpec(v.pid())+" "+dir)
	if line := e.line(t); line != "frozen" {
		t.Fatalf("the executor printed %q, want frozen", line)
	}
	e.kill()
	x, _ := newExecutor(t, func(c *ExecutorConfig) { c.HooksDir = dir })
	awaitNoLeftovers(t) // the executor removes the list of hooks after the last thaw hook
	if err := x.Close(); err != nil {
		t.Error(err)
	}
	pid := 0
	if _, err := fmt.Sscan(string(must(os.ReadFile(file))), &pid); err != nil {
		t.Fatal(err)
	}
	if s := stateOf(pid); s != "S" && s != "R" {
		t.Errorf("the daemon is in state %q, want it to live", s)
	}
}

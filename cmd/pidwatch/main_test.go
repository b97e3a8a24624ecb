package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testns"
	"github.com/lockerd/lockerd/internal/test/testsig"
	"github.com/lockerd/lockerd/pidprobe"
)

// TestMain lets the test binary run as pidwatch or as one of the servers of serveAs.
func TestMain(m *testing.M) {
	switch kind := os.Getenv("PIDWATCH_TEST_MAIN"); kind {
	case "":
		testns.Enter()
		testsig.Default()
		testns.Exit(testenv.Isolated(m).Run())
	case "pidwatch":
		main()
	default:
		fmt.Println(serveAs(kind))
		os.Exit(1)
	}
}

// command returns a command that runs pidwatch.
func command(t *testing.T, args ...string) *exec.Cmd {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), os.Args[0], args...)
	// By default, a process with the race detector sleeps for a second before it exits.
	cmd.Env = append(os.Environ(), "PIDWATCH_TEST_MAIN=pidwatch", "GORACE="+os.Getenv("GORACE")+" atexit_sleep_ms=10")
	cmd.Env = append(cmd.Env, "IPCLOCKER_HOST="+filepath.Join(t.TempDir(), "no-cluster")) // not the default port
	cmd.WaitDelay = 20 * time.Second
	return cmd
}

// startSleep starts a process that sleeps until the test kills it.
func startSleep(t *testing.T) *exec.Cmd {
	t.Helper()
	cmd := exec.Command("sleep", "1000")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { end(cmd) })
	return cmd
}

// end kills a process and waits for it, if nobody has waited for it yet.
func end(cmd *exec.Cmd) {
	if cmd.ProcessState == nil {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}
}

func pidOf(cmd *exec.Cmd) string { return strconv.Itoa(cmd.Process.Pid) }

// status returns the exit status as a shell shows it: 128+n after signal n.
func status(cmd *exec.Cmd) int {
	ws := cmd.ProcessState.Sys().(syscall.WaitStatus)
	if ws.Signaled() {
		return 128 + int(ws.Signal())
	}
	return ws.ExitStatus()
}

// startAndReadLine starts pidwatch and waits until its command has printed a line. It returns
// the line, and a reader of the output after it.
func startAndReadLine(t *testing.T, cmd *exec.Cmd) (line string, out *bufio.Reader) {
	t.Helper()
	pipe, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if cmd.Stderr == nil {
		cmd.Stderr = os.Stderr
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { end(cmd) })
	out = bufio.NewReader(pipe)
	line, err = out.ReadString('\n')
	if err != nil {
		t.Fatalf("got %q from the command, %v; want a line", line, err)
	}
	return strings.TrimSuffix(line, "\n"), out
}

func TestCommandRunsAsWithoutPidwatch(t *testing.T) {
	p := startSleep(t)
	dir := t.TempDir()
	missing := filepath.Join(dir, "missing")
	for _, c := range []struct {
		args []string
		code int
		out  string
		err  string
	}{
		{[]string{"exit", "5"}, 5, "", ""},
		{[]string{"true && echo a | cat; false"}, 1, "a\n", ""},
		{[]string{"kill -HUP $$"}, 129, "", ""},
		{[]string{"kill -9 $$"}, 137, "", ""},
		{[]string{"no-such-command 2>/dev/null"}, 127, "", ""},
		{[]string{"echo", "--pid", "x", "-v"}, 0, "--pid x -v\n", ""},
		{[]string{"--", "echo", "x"}, 0, "x\n", ""},
		{[]string{"--cd", dir, "pwd; echo $PWD"}, 0, dir + "\n" + dir + "\n", ""},
		{[]string{"--cd", missing, "echo ran"}, 0, "ran\n", "pidwatch: cannot change the directory, so the command runs in the current one: chdir " + missing + ": no such file"},
		{[]string{"-c", "/", "pwd"}, 0, "/\n", ""},
		{[]string{"--host", "localhost", "read x; echo got $x"}, 0, "got input\n", ""},
		{[]string{"echo $PIDWATCH_TASK"}, 0, "\n", ""},
		// The command has no children that it did not start itself.
		{[]string{"cat /proc/$$/task/$$/children"}, 0, "", ""},
	} {
		cmd := command(t, append([]string{"--pid", pidOf(p)}, c.args...)...)
		cmd.Stdin = strings.NewReader("input\n")
		var out, errs bytes.Buffer
		cmd.Stdout, cmd.Stderr = &out, &errs
		_ = cmd.Run()
		if strings.HasPrefix(c.args[0], "cat /proc") {
			// The shell either starts cat as a child or executes it in its own process.
			if n := len(strings.Fields(out.String())); n > 1 {
				t.Errorf("the command has %d children, want at most 1: %s", n, out.String())
			}
			continue
		}
		if got := status(cmd); got != c.code || out.String() != c.out || !strings.HasPrefix(errs.String(), c.err) || (c.err == "") != (errs.Len() == 0) {
			t.Errorf("%q: exit %d, want %d\n%s%s", c.args, got, c.code, out.String(), errs.String())
		}
	}
}

// TestCommandInheritsFromPidwatch checks limits, signal masks, ignored signals, the umask and
// open files.
func TestCommandInheritsFromPidwatch(t *testing.T) {
	const script = `ulimit -Sn; grep "^Sig[IB]" /proc/self/status; umask; ls /proc/self/fd`
	inherit := func(args ...string) string {
		t.Helper()
		args = append([]string{"-c", `trap "" HUP INT QUIT; umask 026; ulimit -Sn 100; exec 7</dev/null; exec "$@"`, "sh"}, args...)
		cmd := exec.Command("sh", args...)
		cmd.Env = append(os.Environ(), "PIDWATCH_TEST_MAIN=pidwatch")
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return string(out)
	}
	without := inherit("sh", "-c", script)
	with := inherit(os.Args[0], "--pid", "1", script)
	if with != without {
		t.Errorf("got with pidwatch:\n%swant as without it:\n%s", with, without)
	}
}

// The parent knows only the pid of pidwatch, so the command must run in the same process.
func TestCommandKeepsThePIDOfPidwatch(t *testing.T) {
	cmd := command(t, "--pid", "1", "echo $$; exec cat")
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	line, _ := startAndReadLine(t, cmd)
	if line != pidOf(cmd) {
		t.Errorf("the command has pid %s, want %s, the one of pidwatch", line, pidOf(cmd))
	}
	stdin.Close()
	if err := cmd.Wait(); err != nil {
		t.Error(err)
	}
}

// TestCommandEndsWithTheWatchedProcess uses pidwatch as a barrier, as its manual describes: the
// command sleeps until another process has ended.
func TestCommandEndsWithTheWatchedProcess(t *testing.T) {
	if !testenv.Has(testenv.Pidfds) { // pidwatch must then poll
		reactionTimes(t)
		return
	}
	// If pidwatch polled once a second, the median would be half a second. Other programs may
	// keep the processors busy for a while, so there are three tries.
	for try := 1; ; try++ {
		took := reactionTimes(t)
		slices.Sort(took)
		t.Logf("ended after %v", took)
		if median := took[len(took)/2]; t.Failed() || median < 250*time.Millisecond {
			return
		} else if try == 3 {
			t.Fatalf("half of the commands ended more than %v after the process, want under 250ms: does pidwatch poll?", median)
		}
	}
}

// reactionTimes returns how long commands still ran after the watched process had ended. It also
// checks the signal that ends each command, for several ways to write --signal.
func reactionTimes(t *testing.T) (took []time.Duration) {
	for name, c := range map[string]struct {
		args []string
		code int
	}{
		"default": {nil, 129},
		"TERM":    {[]string{"--signal", "TERM"}, 143},
		"SIGINT":  {[]string{"--signal", "SIGINT"}, 130},
		"-TERM":   {[]string{"--signal", "-TERM"}, 143},
		"-SIGHUP": {[]string{"--signal=-SIGHUP"}, 129},
		"number":  {[]string{"--signal", "15"}, 143},
		"-9":      {[]string{"--sig", "-9"}, 137},
		"lower":   {[]string{"--signal", "usr1"}, 138},
		"host":    {[]string{"--host", "localhost"}, 129},
	} {
		t.Run(name, func(t *testing.T) {
			p := startSleep(t)
			cmd := command(t, append(append([]string{"--pid", pidOf(p)}, c.args...), "echo up; exec sleep 9999999")...)
			startAndReadLine(t, cmd)
			began := time.Now()
			end(p)
			_ = cmd.Wait()
			took = append(took, time.Since(began))
			if got := status(cmd); got != c.code {
				t.Errorf("exit %d, want %d", got, c.code)
			}
		})
	}
	return took
}

// pidwatch becomes a shell, which may run the command in a child process. All descendants of
// the shell must end too.
func TestDescendantsEndWithTheCommand(t *testing.T) {
	p := startSleep(t)
	cmd := command(t, "--pid", pidOf(p), `sh -c 'sleep 1000 & echo $$ $!; wait'; true`)
	line, _ := startAndReadLine(t, cmd)
	var all []pidprobe.Process
	for _, text := range strings.Fields(line) {
		pid, err := pidprobe.ParsePID(text)
		if err != nil {
			t.Fatal(err)
		}
		one, err := pidprobe.Lookup(pid)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, one)
	}
	end(p)
	_ = cmd.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for _, one := range all {
		if err := pidprobe.Await(ctx, one); err != nil {
			t.Errorf("process %d still runs: %v", one.PID, err)
			_ = pidprobe.Signal(one, syscall.SIGKILL)
		}
	}
	if len(all) != 2 || status(cmd) != 129 {
		t.Errorf("got processes %v and exit %d, want two processes and exit 129", all, status(cmd))
	}
}

// A parent that is killed, for example rsh, cannot pass the signal on to its command. Without
// pidwatch, this command would run on.
func TestCommandEndsWhenItsParentIsKilled(t *testing.T) {
	parent := exec.Command("sh", "-c", os.Args[0]+` --cd "$PWD" --host localhost --pid $$ 'echo $$; exec sleep 9999999' & wait`)
	parent.Env = append(os.Environ(), "PIDWATCH_TEST_MAIN=pidwatch")
	line, _ := startAndReadLine(t, parent)
	pid, err := pidprobe.ParsePID(line)
	if err != nil {
		t.Fatal(err)
	}
	cmd, err := pidprobe.Lookup(pid)
	if err != nil {
		t.Fatal(err)
	}
	end(parent)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := pidprobe.Await(ctx, cmd); err != nil {
		t.Errorf("the command still runs: %v", err)
		_ = pidprobe.Signal(cmd, syscall.SIGKILL)
	}
}

func TestCommandEndsAtOnceIfTheProcessIsDead(t *testing.T) {
	p := startSleep(t)
	end(p)
	cmd := command(t, "--pid", pidOf(p), "exec sleep 1000")
	_ = cmd.Run()
	if got := status(cmd); got != 129 {
		t.Errorf("exit %d, want 129", got)
	}
}

func TestZombieCountsAsEnded(t *testing.T) {
	p := startSleep(t)
	cmd := command(t, "--pid", pidOf(p), "echo up; exec sleep 1000")
	startAndReadLine(t, cmd)
	_ = p.Process.Kill() // it becomes a zombie, since nobody waits for it
	_ = cmd.Wait()
	if got := status(cmd); got != 129 {
		t.Errorf("exit %d, want 129", got)
	}
}

func TestSignalIsRepeatedUntilTheCommandEnds(t *testing.T) {
	p := startSleep(t)
	cmd := command(t, "--pid", pidOf(p), `n=0; trap 'n=$((n+1)); echo told $n; [ $n -lt 3 ] || exit 9' HUP; echo up; while :; do sleep 0.02; done`)
	_, out := startAndReadLine(t, cmd)
	end(p)
	rest, _ := io.ReadAll(out)
	_ = cmd.Wait()
	if got := status(cmd); got != 9 || string(rest) != "told 1\ntold 2\ntold 3\n" {
		t.Errorf("exit %d, output %q; want 9 and three signals", got, rest)
	}
}

func TestKillerProgramGetsTheSignal(t *testing.T) {
	dir := t.TempDir()
	killer := filepath.Join(dir, "killer")
	script := "#!/bin/sh\necho \"$# $*\" >>" + dir + "/calls\nkill -TERM $2\n"
	if err := os.WriteFile(killer, []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	for signal, want := range map[string]string{"": "-HUP", "SIGUSR1": "-USR1", "-15": "-15", "-term": "-TERM"} {
		_ = os.Remove(dir + "/calls")
		p := startSleep(t)
		args := []string{"--pid", pidOf(p), "--killer", "./killer", "--signal", signal}
		if signal == "" {
			args = args[:4]
		}
		cmd := command(t, append(args, "echo up; exec sleep 1000")...)
		cmd.Dir = dir
		startAndReadLine(t, cmd)
		end(p)
		_ = cmd.Wait()
		calls, err := os.ReadFile(dir + "/calls")
		if err != nil {
			t.Fatal(err)
		}
		if want := fmt.Sprintf("2 %s %s\n", want, pidOf(cmd)); string(calls) != want || status(cmd) != 143 {
			t.Errorf("the killer was called with %q, want %q; exit %d, want 143", calls, want, status(cmd))
		}
	}
}

// The watch ignores SIGHUP and SIGPIPE for itself. The killer must not inherit that.
func TestKillerProgramIgnoresNoSignals(t *testing.T) {
	testenv.Need(t, testenv.SignalMasks)
	dir := t.TempDir()
	script := "#!/bin/sh\ngrep SigIgn /proc/self/status >" + dir + "/ignored\nkill -TERM $2\n"
	if err := os.WriteFile(dir+"/killer", []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	p := startSleep(t)
	cmd := command(t, "--pid", pidOf(p), "--killer", dir+"/killer", "echo up; exec sleep 1000")
	startAndReadLine(t, cmd)
	end(p)
	_ = cmd.Wait()
	text, err := os.ReadFile(dir + "/ignored")
	if err != nil {
		t.Fatal(err)
	}
	var ignored uint64 // bit n-1 stands for signal n
	if _, err := fmt.Sscanf(string(text), "SigIgn: %x", &ignored); err != nil {
		t.Fatal(err)
	}
	for _, sig := range []syscall.Signal{syscall.SIGHUP, syscall.SIGPIPE} {
		if ignored&(1<<(sig-1)) != 0 {
			t.Errorf("the killer ignores signal %d (%v)", sig, sig)
		}
	}
}

func TestForegroundProcessGetsTheSignal(t *testing.T) {
	p, fg := startSleep(t), startSleep(t)
	cmd := command(t, "--pid", pidOf(p), "--foreground", pidOf(fg), "--signal", "TERM")
	if out, err := cmd.CombinedOutput(); err != nil || len(out) > 0 {
		t.Fatalf("pidwatch: %v, output %q; want success and no output", err, out)
	}
	if v := pidprobe.Check(pidprobe.Process{PID: int32(fg.Process.Pid)}); v != pidprobe.Alive {
		t.Fatalf("before the watched process has ended, the foreground process is %v, want %v", v, pidprobe.Alive)
	}
	end(p)
	_ = fg.Wait()
	if got := status(fg); got != 143 {
		t.Errorf("the foreground process ended with %d, want 143", got)
	}
}

func TestWatchEndsWithTheForegroundProcess(t *testing.T) {
	fg := startSleep(t)
	cmd := command(t, "--debug", "--pid", "1", "--foreground", pidOf(fg))
	stderr, err := cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	in := bufio.NewReader(stderr)
	if line, err := in.ReadString('\n'); !strings.Contains(line, "watching process 1 of localhost") {
		t.Fatalf("got %q, %v; want that process 1 is watched", line, err)
	}
	end(fg)
	rest, err := io.ReadAll(in) // until pidwatch's own background process, which watches, has ended
	if err != nil || !strings.Contains(string(rest), "process "+pidOf(fg)+" has ended\n") {
		t.Errorf("got %q, %v; want that process %s has ended", rest, err, pidOf(fg))
	}
	if err := cmd.Wait(); err != nil {
		t.Error(err)
	}

	// It is no error if the foreground process has already ended.
	if out, err := command(t, "--pid", "1", "--foreground", pidOf(fg)).CombinedOutput(); err != nil || len(out) > 0 {
		t.Errorf("the foreground process had ended: %v, output %q; want success and no output", err, out)
	}
}

func TestErrorsComeBeforeTheCommand(t *testing.T) {
	for _, c := range []struct {
		args string
		code int
		err  string
	}{
		{"touch MARK", 64, "%Error: --pid not specified\n"},
		{"--host= --pid 1 touch MARK", 64, "%Error: --host is empty"},
		{"--pid 1", 64, "%Error: No command specified\n"},
		{"--pid 1 --foreground 1 touch MARK", 64, "%Error: --foreground option does not take additional command arguments\n"},
		{"--pid x touch MARK", 64, `%Error: --pid "x": a pid must be a number`},
		{"--pid 0 touch MARK", 64, `%Error: --pid "0": `},
		{"--pid 1 --foreground -1", 64, `%Error: --foreground "-1": `},
		{"--pid 1 --signal FROB touch MARK", 64, `%Error: --signal: unknown signal "FROB"`},
		{"--pid 1 --signal 0 touch MARK", 64, `%Error: --signal: unknown signal "0"`},
		{"--pid 1 --port x! touch MARK", 64, "%Error: --port: "},
		{"--pid 1 --killer no-such-killer touch MARK", 64, "%Error: --killer: "},
		{"--pid 1 --frob touch MARK", 64, "%Error: unknown option --frob, see --help\n"},
		{"--pid 1 --p 2 touch MARK", 64, "%Error: --p is ambiguous: it fits --pid and --port, see --help\n"},
		{"--pid 1 --host no-such-host.invalid touch MARK", 68, "%Error: can't find host no-such-host.invalid: "},
		{"--pid 1 --host no-such-host.invalid --foreground 1", 68, "%Error: can't find host no-such-host.invalid: "},
	} {
		mark := filepath.Join(t.TempDir(), "mark")
		cmd := command(t, strings.Fields(strings.ReplaceAll(c.args, "MARK", mark))...)
		out, err := cmd.CombinedOutput()
		var exit *exec.ExitError
		if !errors.As(err, &exit) || exit.ExitCode() != c.code || !strings.HasPrefix(string(out), c.err) || strings.Count(string(out), "\n") != 1 {
			t.Errorf("%s: %v, want exit %d and one line with %q; got:\n%s", c.args, err, c.code, c.err, out)
		}
		if _, err := os.Stat(mark); err == nil {
			t.Errorf("%s: the command ran, though there was an error", c.args)
		}
	}
}

func TestHelpAndVersion(t *testing.T) {
	var out, errs bytes.Buffer
	if code := run([]string{"-version"}, &out, &errs); code != 0 || out.String() != "Version: "+product.Version+"\n" {
		t.Errorf("-version: exit %d, %q, %q", code, out.String(), errs.String())
	}
	out.Reset()
	if code := run([]string{"--help"}, &out, &errs); code != 0 || errs.Len() > 0 {
		t.Errorf("--help: exit %d, %q", code, errs.String())
	}
	for _, name := range []string{"--cd", "--help", "--host", "--killer", "--foreground", "--pid", "--port", "--signal", "--version", "--debug"} {
		if !strings.Contains(out.String(), " "+name+" ") {
			t.Errorf("%s is not in the help", name)
		}
	}
}

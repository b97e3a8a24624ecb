package pidprobe

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/pidfd"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// TestMain runs the tests, or one of the other programs that tests start.
func TestMain(m *testing.M) {
	switch os.Getenv("PIDPROBE_TEST_MAIN") {
	case "":
		os.Exit(m.Run())
	case "leaderless":
		leaderless()
	case "reexec":
		reexec()
	case "server":
		serveForBenchmark()
	case "reuse":
		reuse()
	case "watch":
		watchForTest()
	}
	os.Exit(0)
}

func init() { runtime.LockOSThread() } // leaderless needs main on the first thread

// leaderless ends its first thread. Another thread lives on until stdin is closed.
func leaderless() {
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(0)
	}()
	fmt.Println("ready")
	syscall.Syscall(syscall.SYS_EXIT, 0, 0, 0) // after RawSyscall, the dead thread would keep its processor
}

// reexec calls exec on itself from a thread other than the first. It does so once for each
// character of PIDPROBE_TEST_LEFT.
func reexec() {
	left := len(os.Getenv("PIDPROBE_TEST_LEFT"))
	if left == 0 {
		fmt.Println("ready")
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(0)
	}
	os.Setenv("PIDPROBE_TEST_LEFT", strings.Repeat("x", left-1))
	go func() {
		runtime.LockOSThread()
		err := syscall.Exec("/proc/self/exe", os.Args[:1], os.Environ())
		fmt.Println("exec:", err)
		os.Exit(1)
	}()
	select {}
}

// child is a process that ends when its stdin is closed.
type child struct {
	t     *testing.T
	cmd   *exec.Cmd
	stdin io.WriteCloser
	out   *bufio.Reader
}

func start(t *testing.T, name string, args ...string) *child {
	t.Helper()
	return startCmd(t, exec.Command(name, args...))
}

func startSelf(t *testing.T, main string, env ...string) *child {
	t.Helper()
	return startCmd(t, selfCommand(main, env...))
}

func selfCommand(main string, env ...string) *exec.Cmd {
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(append(os.Environ(), "PIDPROBE_TEST_MAIN="+main), env...)
	return cmd
}

func startCmd(t *testing.T, cmd *exec.Cmd) *child {
	t.Helper()
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	c := &child{t, cmd, stdin, bufio.NewReader(out)}
	t.Cleanup(func() {
		if c.cmd.ProcessState == nil {
			_ = cmd.Process.Kill()
			c.reap()
		}
	})
	return c
}

func (c *child) pid() int32 { return int32(c.cmd.Process.Pid) }
func (c *child) reap()      { _ = c.cmd.Wait() }

func (c *child) line() string {
	c.t.Helper()
	s, err := c.out.ReadString('\n')
	if err != nil {
		c.t.Fatalf("read from the child: %v", err)
	}
	return strings.TrimSuffix(s, "\n")
}

// becomeZombie ends the child, and waits until it is a zombie.
func (c *child) becomeZombie() {
	c.t.Helper()
	c.stdin.Close()
	var info unix.Siginfo
	if err := unix.Waitid(unix.P_PID, int(c.pid()), &info, unix.WEXITED|unix.WNOWAIT, nil); err != nil {
		c.t.Fatal(err)
	}
}

func (c *child) lookup() Process {
	c.t.Helper()
	p, err := Lookup(c.pid())
	if err != nil {
		c.t.Fatal(err)
	}
	return p
}

func TestCheck(t *testing.T) {
	c := start(t, "cat")
	p := c.lookup()
	if p.Start == 0 || len(p.Boot) != 36 {
		t.Fatalf("Lookup returned %+v, want a start time and a boot id", p)
	}
	bare := Process{PID: p.PID}
	reused := p
	reused.Start--
	rebooted := p
	rebooted.Boot = "00000000-0000-0000-0000-000000000000"
	both := func(when string, p Process, want Verdict) {
		t.Helper()
		if got := Check(p); got != want {
			t.Errorf("%s: got %v, want %v", when, got, want)
		}
		if got := checkWithoutPidfd(p); got != want && !p.ofAnotherBoot() { // only Check compares boot ids
			t.Errorf("%s, without a pidfd: got %v, want %v", when, got, want)
		}
	}
	both("a live process", p, Alive)
	both("a live process, by pid alone", bare, Alive)
	both("an earlier process with the same pid", reused, Dead)
	both("a process of an earlier boot", rebooted, Dead)
	c.becomeZombie()
	both("a zombie", p, Dead)
	both("a zombie, by pid alone", bare, Dead)
	c.reap()
	both("reaped", p, Dead)
	both("reaped, by pid alone", bare, Dead)
	both("this process", Process{PID: int32(os.Getpid())}, Alive)
	both("init, which may be another user's", Process{PID: 1}, Alive)
	for _, pid := range []int32{0, -1, -1 << 31} {
		if got := Check(Process{PID: pid}); got != Unknown {
			t.Errorf("pid %d: got %v, want unknown", pid, got)
		}
	}
	if _, err := Lookup(c.pid()); !errors.Is(err, ErrDead) {
		t.Errorf("Lookup of a dead process: got %v, want %v", err, ErrDead)
	}
	if _, err := Lookup(0); !errors.Is(err, ErrPID) {
		t.Errorf("Lookup(0): got %v, want %v", err, ErrPID)
	}
}

func TestIdentify(t *testing.T) {
	c := start(t, "cat")
	p := c.lookup()
	started := Process{Host: "h", PID: p.PID, Start: 1}
	booted := Process{Host: "h", PID: p.PID, Start: p.Start, Boot: "00000000-0000-0000-0000-000000000000"}
	same := func(when string, p, want Process, bad error) {
		t.Helper()
		if got, err := Identify(p); got != want || !errors.Is(err, bad) || (err == nil) != (bad == nil) {
			t.Errorf("%s: got %+v, %v; want %+v, %v", when, got, err, want, bad)
		}
	}
	bare := Process{Host: "h", PID: p.PID}
	same("by pid", bare, Process{Host: "h", PID: p.PID, Start: p.Start}, nil)
	same("by pid and boot", Process{PID: p.PID, Boot: p.Boot}, p, nil)
	same("with a start time, even a wrong one", started, started, nil)
	same("of another boot", booted, booted, ErrDead)
	same("no process", Process{}, Process{}, ErrPID)
	c.becomeZombie()
	same("a zombie", bare, bare, ErrDead)
	c.reap()
	same("reaped", bare, bare, ErrDead)
}

// A process lives as long as any of its threads runs, although ps shows it as defunct once its
// first thread has ended.
func TestProcessWithoutFirstThreadLives(t *testing.T) {
	c := startSelf(t, "leaderless")
	c.line()
	testwait.Until(t, "the first thread's end", func() bool {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", c.pid()))
		return err == nil && strings.Contains(string(text), ") Z ")
	})
	p := Process{PID: c.pid()}
	if v := Check(p); v != Alive {
		t.Errorf("with a pidfd: got %v, want alive", v)
	}
	if v := checkWithoutPidfd(p); v != Alive {
		t.Errorf("without a pidfd: got %v, want alive", v)
	}
	c.becomeZombie()
	if v, w := Check(p), checkWithoutPidfd(p); v != Dead || w != Dead {
		t.Errorf("after its end: got %v, and %v without a pidfd; want dead", v, w)
	}
}

// secondThread returns the id of a living thread that is not the first of its process.
func secondThread(t *testing.T) int32 {
	t.Helper()
	c := startSelf(t, "reexec") // a Go program has several threads
	c.line()
	tasks, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", c.pid()))
	if err != nil || len(tasks) < 2 {
		t.Fatalf("the child has %d threads (%v), want at least 2", len(tasks), err)
	}
	tid, err := ParsePID(tasks[1].Name())
	if err != nil {
		t.Fatal(err)
	}
	return tid
}

// If a thread id is given as a pid, the answer must not be "dead": the caller would free a
// lock.
func TestThreadIDCountsAsAlive(t *testing.T) {
	if v := Check(Process{PID: secondThread(t)}); v != Alive {
		t.Errorf("got %v, want alive", v)
	}
}

func TestParsePID(t *testing.T) {
	for text, want := range map[string]int32{
		"1": 1, "007": 7, "2147483647": 1<<31 - 1,
		"0": 0, "-1": 0, "+1": 0, "": 0, "abc": 0, "1.5": 0, "2147483648": 0, " 1": 0, "99999999999999999999": 0,
	} {
		got, err := ParsePID(text)
		if got != want || (err == nil) != (want != 0) {
			t.Errorf("%q: got %d, %v; want %d", text, got, err, want)
		}
	}
}

func TestSignal(t *testing.T) {
	t.Run("with pidfds", testSignal)
	t.Run("without pidfds", func(t *testing.T) {
		pidfd.SystemOpen = func(int, int) (int, error) { return -1, unix.ENOSYS }
		defer func() { pidfd.SystemOpen = unix.PidfdOpen }()
		testSignal(t)
	})
}

func testSignal(t *testing.T) {
	c := start(t, "cat")
	p := c.lookup()
	stranger := p
	stranger.Start++
	bare := p
	bare.Start = 0
	for _, x := range []struct {
		p    Process
		want error
	}{{stranger, ErrDead}, {bare, ErrUnsure}, {Process{}, ErrPID}, {Process{PID: -1, Start: 1}, ErrPID}} {
		if err := Signal(x.p, syscall.SIGKILL); !errors.Is(err, x.want) {
			t.Errorf("%+v: got %v, want %v", x.p, err, x.want)
		}
	}
	if v := Check(p); v != Alive {
		t.Fatalf("after signals to other processes: got %v, want alive", v)
	}
	if err := Signal(p, syscall.SIGUSR1); err != nil {
		t.Fatal(err)
	}
	var info unix.Siginfo
	if err := unix.Waitid(unix.P_PID, int(p.PID), &info, unix.WEXITED|unix.WNOWAIT, nil); err != nil {
		t.Fatal(err)
	}
	if err := Signal(p, syscall.SIGUSR1); !errors.Is(err, ErrDead) {
		t.Errorf("signal to a zombie: got %v, want %v", err, ErrDead)
	}
	c.reap()
	if got := c.cmd.ProcessState.Sys().(syscall.WaitStatus).Signal(); got != syscall.SIGUSR1 {
		t.Errorf("the process was ended by %v, want %v", got, syscall.SIGUSR1)
	}
	if err := Signal(p, syscall.SIGUSR1); !errors.Is(err, ErrDead) {
		t.Errorf("signal to a reaped process: got %v, want %v", err, ErrDead)
	}
}

func TestOnlyTheNamedProcessIsStoppedUntilItContinues(t *testing.T) {
	c := start(t, "/bin/sh", "-c", "read -r _")
	p := c.lookup()
	if Stopped(p) {
		t.Error("a running process counts as stopped")
	}
	_ = c.cmd.Process.Signal(unix.SIGSTOP)
	testwait.Until(t, "the process to stop", func() bool { return Stopped(p) })
	if earlier := (Process{PID: p.PID, Start: p.Start - 100}); p.Start > 100 && Stopped(earlier) {
		t.Error("an earlier process with the same pid counts as stopped")
	}
	_ = c.cmd.Process.Signal(unix.SIGCONT)
	testwait.Until(t, "the process to continue", func() bool { return !Stopped(p) })
}

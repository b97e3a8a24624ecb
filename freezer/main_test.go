package freezer

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"flag"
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

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testsig"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"golang.org/x/sys/unix"
)

// Most tests here freeze every process that they see. So the test program starts itself again
// in a new pid namespace, and runs the tests there. If the original process ends, the kernel
// kills the init of that namespace, and with it all processes of the tests.
const (
	stageVariable = "FREEZER_TEST_STAGE" // the word init or inside, and the inode number of the outer pid namespace
	roleVariable  = "FREEZER_TEST_ROLE"  // a key of roles, and its arguments
)

func TestMain(m *testing.M) {
	AtGuard()
	if role := os.Getenv(roleVariable); role != "" {
		words := strings.Fields(role)
		if play := roles[words[0]]; play != nil {
			play(words[1:])
		}
		fmt.Println("no such role:", role)
		os.Exit(1)
	}
	testsig.Default()
	stage, outside, _ := strings.Cut(os.Getenv(stageVariable), " ")
	fuzzing := slices.ContainsFunc(os.Args, func(a string) bool { return strings.HasPrefix(a, "-test.fuzz") })
	flag.Parse()
	switch {
	case stage == "init":
		os.Exit(initMain(outside))
	case stage == "inside":
		if outside == strconv.FormatUint(pidNamespace(), 10) || os.Getppid() != 1 {
			fmt.Println("not in a pid namespace of our own")
			os.Exit(1)
		}
		isolated = true
		unix.CloseOnExec(rescueSocket)
		os.Exit(m.Run())
	case os.Geteuid() != 0 || fuzzing || testing.Short():
		os.Exit(m.Run())
	}
	os.Exit(enterNamespace())
}

// isolated is true in the pid namespace of the tests. Every process there, except init, belongs
// to the tests.
var isolated bool

func enterNamespace() int {
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Env = append(os.Environ(), fmt.Sprintf("%s=init %d", stageVariable, pidNamespace()))
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	rescue, err := startRescuer()
	if err != nil {
		fmt.Println("start a rescuer:", err)
		return 1
	}
	cmd.ExtraFiles = []*os.File{rescue}
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNS,
		Pdeathsig:  syscall.SIGKILL,
	}
	err = cmd.Start()
	_ = rescue.Close() // the rescuer does its final thaw when all copies of this socket are closed
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil && cmd.ProcessState == nil {
		fmt.Println("enter a pid namespace:", err)
		return 1
	}
	return cmd.ProcessState.ExitCode()
}

// initMain is the init of the namespace. It mounts what the tests need, starts them, and reaps
// orphans.
func initMain(outside string) int {
	if os.Getpid() != 1 {
		fmt.Println("not the first process of a pid namespace")
		return 1
	}
	err := errors.Join(
		os.Setenv(stageVariable, "inside "+outside),
		os.Setenv(dirVariable, "/run/freezer"),
		os.Setenv("GORACE", "atexit_sleep_ms=0"), // else each of hundreds of processes sleeps a second at its end
		unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""),
		unix.Mount("proc", "/proc", "proc", 0, ""),
		unix.Mount("tmpfs", "/run", "tmpfs", 0, "mode=755"),
	)
	if err != nil {
		fmt.Println("prepare a namespace:", err)
		return 1
	}
	pid, err := syscall.ForkExec("/proc/self/exe", os.Args, &syscall.ProcAttr{
		Env:   os.Environ(),
		Files: []uintptr{0, 1, 2, rescueSocket},
	})
	if err != nil {
		fmt.Println("start the tests:", err)
		return 1
	}
	_ = unix.Close(rescueSocket)
	for {
		var status syscall.WaitStatus
		got, err := syscall.Wait4(-1, &status, 0, nil)
		switch {
		case err == syscall.EINTR:
		case err != nil:
			return 1
		case got == pid && status.Exited():
			return status.ExitStatus()
		case got == pid:
			return 1
		}
	}
}

// needIsolation skips the test unless it runs in a pid namespace of its own, which requires
// root. When the test ends, all its processes are killed.
func needIsolation(tb testing.TB) {
	tb.Helper()
	testenv.Slow(tb)
	if !isolated {
		tb.Skip("this test freezes processes: run it as root, so that it gets its own pid namespace")
	}
	tb.Cleanup(func() { killAll(tb) })
}

// killAll kills all processes of the namespace except init and this one, and removes the files
// of the guards.
func killAll(tb testing.TB) {
	tb.Helper()
	if !isolated {
		panic("killAll called outside of the tests' pid namespace")
	}
	testwait.Until(tb, "the end of all processes", func() bool {
		left := 0
		for _, pid := range allPIDs(tb) {
			if pid != 1 && pid != os.Getpid() && stateOf(pid) != "Z" {
				left++
				_ = syscall.Kill(pid, syscall.SIGKILL)
			}
		}
		return left == 0
	})
	left, _ := filepath.Glob("/run/freezer/*")
	for _, f := range left {
		_ = os.Remove(f)
	}
}

func allPIDs(tb testing.TB) (pids []int) {
	tb.Helper()
	names, err := os.ReadDir("/proc")
	if err != nil {
		tb.Fatal(err)
	}
	for _, n := range names {
		if pid, err := strconv.Atoi(n.Name()); err == nil {
			pids = append(pids, pid)
		}
	}
	return pids
}

// stateOf returns the state letter of a process (proc_pid_stat(5)), or "" if there is no such
// process. If it has several threads, the letter is that of the most active one. So T means
// that no thread can run.
func stateOf(pid int) string {
	fields := func(path string) []string {
		text, err := os.ReadFile(path)
		if err != nil {
			return nil
		}
		return strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
	}
	whole := fields(fmt.Sprintf("/proc/%d/stat", pid))
	if len(whole) > 17 && whole[17] == "1" { // it has one thread
		return whole[0]
	}
	states := map[string]bool{}
	tasks, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	for _, t := range tasks {
		if f := fields(fmt.Sprintf("/proc/%d/task/%s/stat", pid, t.Name())); len(f) > 0 {
			states[f[0]] = true
		}
	}
	for _, s := range []string{"R", "D", "S", "t", "T", "Z", "X"} {
		if states[s] {
			return s
		}
	}
	return ""
}

// isBlocked reports whether a thread of a process is in uninterruptible sleep, as it is while
// it waits to change a frozen file system. Other threads, such as those of the Go runtime, may
// run.
func isBlocked(pid int) bool {
	tasks, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	for _, t := range tasks {
		if s, err := procfs.Dir(fmt.Sprintf("/proc/%d/task/%s", pid, t.Name())).Stat(); err == nil && s.State == 'D' {
			return true
		}
	}
	return false
}

// runningPIDs lists the processes that are neither stopped nor dead, without init, this process
// and guards. Traced processes (t) count as running.
func runningPIDs(tb testing.TB) (pids []int) {
	tb.Helper()
	for _, pid := range allPIDs(tb) {
		comm, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid))
		if pid != 1 && pid != os.Getpid() && strings.Contains(" R S D t ", " "+stateOf(pid)+" ") && string(comm) != guardName+"\n" {
			pids = append(pids, pid)
		}
	}
	return pids
}

// awaitChild waits until a process has a child, and returns the child's pid. This pid may be
// smaller than the parent's, since pids wrap around.
func awaitChild(tb testing.TB, parent int) (child int) {
	tb.Helper()
	testwait.Until(tb, "a child", func() bool {
		for _, pid := range allPIDs(tb) {
			if s, err := procfs.Read(pid); err == nil && int(s.Parent) == parent {
				child = pid
				return true
			}
		}
		return false
	})
	return child
}

func countStopped(tb testing.TB) (n int) {
	tb.Helper()
	for _, pid := range allPIDs(tb) {
		if stateOf(pid) == "T" {
			n++
		}
	}
	return n
}

// roleProcess is a process of this program that plays one of the roles.
type roleProcess struct {
	cmd   *exec.Cmd
	out   *bufio.Reader
	stdin io.WriteCloser
}

func (a *roleProcess) pid() int { return a.cmd.Process.Pid }

// startRole starts a role and waits until it is ready.
func startRole(tb testing.TB, role string) *roleProcess {
	tb.Helper()
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), roleVariable+"="+role)
	return startCommand(tb, cmd)
}

// startFamily starts a role whose children fork too, and waits until it has the given number
// of processes. No other process may run meanwhile, because startFamily counts all running
// processes. If some are still missing after 15 seconds, startFamily starts the role again,
// because a forked child can hang. The child has only the thread that forked (fork(2)). So a
// lock that another thread held at the fork is never released in the child. The race detector
// has such locks.
func startFamily(tb testing.TB, role string, processes int) *roleProcess {
	tb.Helper()
	for range 5 {
		a := startRole(tb, role)
		for until := time.Now().Add(15 * time.Second); time.Now().Before(until); time.Sleep(2 * time.Millisecond) {
			if len(runningPIDs(tb)) == processes {
				return a
			}
		}
		killAll(tb)
	}
	tb.Fatalf("role %q was started 5 times, and never had %d processes", role, processes)
	return nil
}

// startCommand starts a command. Its first line must be "ready".
func startCommand(tb testing.TB, cmd *exec.Cmd) *roleProcess {
	tb.Helper()
	out, err := cmd.StdoutPipe()
	if err != nil {
		tb.Fatal(err)
	}
	in, err := cmd.StdinPipe()
	if err != nil {
		tb.Fatal(err)
	}
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		tb.Fatal(err)
	}
	a := &roleProcess{cmd: cmd, out: bufio.NewReader(out), stdin: in}
	tb.Cleanup(a.kill)
	if line := a.line(tb); line != "ready" {
		tb.Fatalf("%v: the first line is %q, want ready", cmd, line)
	}
	return a
}

func (a *roleProcess) line(tb testing.TB) string {
	tb.Helper()
	line, err := a.out.ReadString('\n')
	if err != nil {
		tb.Fatalf("read a line from process %d: %v", a.pid(), err)
	}
	return strings.TrimSpace(line)
}

func (a *roleProcess) kill() {
	_ = a.cmd.Process.Kill()
	_ = a.cmd.Wait()
}

// mustStart starts a guard. It is killed at the end of the test, if it still runs.
func mustStart(tb testing.TB) *Guard {
	tb.Helper()
	g, err := Start(context.Background(), "")
	if err != nil {
		tb.Fatal(err)
	}
	return g
}

// mustFreeze freezes by a new guard. An error ends the test.
func mustFreeze(tb testing.TB, o Order) (*Guard, Report) {
	tb.Helper()
	g := mustStart(tb)
	r, err := g.Freeze(context.Background(), o)
	if err != nil {
		tb.Fatalf("freeze: %v, after %d passes", err, r.Rounds)
	}
	return g, r
}

// mustThaw thaws. An error, or a file that a guard has left behind, ends the test.
func mustThaw(tb testing.TB, g *Guard) {
	tb.Helper()
	if err := g.Thaw(); err != nil {
		tb.Fatalf("thaw: %v", err)
	}
	if left, _ := filepath.Glob("/run/freezer/*"); len(left) > 0 {
		tb.Fatalf("guards have left these files behind: %v", left)
	}
}

// retryWithLongerTimeout calls f with longer and longer timeouts, as long as f fails with
// ErrDeadline: the first timeouts may be too short for a busy machine.
func retryWithLongerTimeout(tb testing.TB, first time.Duration, f func(time.Duration) error) {
	tb.Helper()
	for timeout := first; ; timeout *= 2 {
		switch err := f(timeout); {
		case err == nil:
			return
		case !errors.Is(err, ErrDeadline) || timeout > 20*time.Second:
			tb.Fatalf("with a timeout of %v: %v", timeout, err)
		}
	}
}

// machineOrder freezes the whole machine. It gives processes much time to stop, since they need
// a processor for that, and the machine may be busy.
func machineOrder() Order {
	return Order{Targets: []Target{Machine()}, Timeout: time.Minute, Within: 30 * time.Second}
}

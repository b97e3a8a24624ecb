package checkpoint

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testns"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// If this variable is set, the test program runs the role that it names. The tests checkpoint
// such processes.
const roleVariable = "CHECKPOINT_TEST_ROLE"

var roles = map[string]func(args []string){
	"count":     count,
	"spin":      spin,
	"threads":   threads,
	"memory":    memory,
	"sums":      sums,
	"talk":      talk,
	"listen":    listen,
	"requester": requester,
	"restart":   restarter,
	"preflight": preflighter,
}

func TestMain(m *testing.M) {
	AtStage()
	if role := os.Getenv(roleVariable); role != "" {
		roles[role](os.Args[1:])
		os.Exit(0)
	}
	// A restart needs the job's old pids. Other programs must not take them while they are free.
	inNamespace := testns.Enter()
	if inNamespace {
		// Our session must have its leader in the namespace: see outsideVariable. If the call
		// fails, this process leads a group or a session already. Ctrl-C does not reach the new
		// session; use Ctrl-\.
		_, _ = unix.Setsid()
	}
	if inNamespace || os.Getenv(outsideVariable) != "" {
		if err := closeInheritedFiles(); err != nil {
			fmt.Println(err)
			os.Exit(1)
		}
	}
	// This process may have inherited files that are open on another mount. CRIU refuses to
	// checkpoint processes with such files.
	if err := unix.CloseRange(3, math.MaxInt32, unix.CLOSE_RANGE_CLOEXEC); err != nil {
		panic(err)
	}
	// Make orphans our children, so that we can reap them and free their pids: not every init
	// process of a container does.
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	testns.Exit(testenv.Isolated(m).Run())
}

var found = sync.OnceValues(func() (*CRIU, error) { return Find(context.Background()) })

// needCRIU skips a test if we are not root, or if there is no CRIU. If LOCKERD_REQUIRE_CRIU is
// set, the test fails instead.
func needCRIU(tb testing.TB) *CRIU {
	tb.Helper()
	skip := tb.Skip
	if os.Getenv("LOCKERD_REQUIRE_CRIU") != "" {
		skip = tb.Fatal
	}
	testenv.Slow(tb)
	if os.Geteuid() != 0 {
		skip("only root can checkpoint processes")
	}
	c, err := found()
	if err != nil {
		skip(err)
	}
	return c
}

// job is a process to be checkpointed. Its directory has the file "out" with its output.
type job struct {
	cmd *exec.Cmd
	dir string
}

func (j *job) pid() int { return j.cmd.Process.Pid }

// startRole calls startJob with this program in a role.
func startRole(tb testing.TB, role string, args ...string) *job {
	tb.Helper()
	cmd := exec.Command("/proc/self/exe", args...)
	cmd.Env = append(os.Environ(), roleVariable+"="+role, "GORACE=atexit_sleep_ms=0")
	return startJob(tb, cmd)
}

// startScript calls startJob with a shell script.
func startScript(tb testing.TB, script string) *job {
	tb.Helper()
	return startJob(tb, exec.Command("/bin/sh", "-c", script))
}

// startJob starts a command in a new directory, and waits for the first line of its output.
func startJob(tb testing.TB, cmd *exec.Cmd) *job {
	tb.Helper()
	cmd.Dir = tb.TempDir()
	out, err := os.OpenFile(filepath.Join(cmd.Dir, "out"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		tb.Fatal(err)
	}
	defer out.Close()
	cmd.Stdout, cmd.Stderr = out, out
	j := start(tb, cmd)
	j.await(tb, "the job's first line", func() bool { return len(j.lines()) > 0 })
	return j
}

// start starts a command that ends with the test. The command must have no Pdeathsig: that signal comes
// when the starting thread ends, and the calls of User.do in other tests end threads.
func start(tb testing.TB, cmd *exec.Cmd) *job {
	tb.Helper()
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	}
	if err := cmd.Start(); err != nil {
		tb.Fatal(err)
	}
	j := &job{cmd: cmd, dir: cmd.Dir}
	tb.Cleanup(j.kill)
	return j
}

func (j *job) path(name string) string { return filepath.Join(j.dir, name) }

// kill kills the job and its descendants, and reaps them.
func (j *job) kill() {
	if j.cmd.ProcessState == nil {
		pids := tree(j.pid())
		for _, pid := range pids {
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
		_ = j.cmd.Wait()
		reapAll(pids)
	}
}

// reapAll waits for killed processes. Their parents must be dead too, because only orphans
// become our children (see TestMain).
func reapAll(pids []int) {
	for _, pid := range pids {
		_, _ = waitFor(pid)
	}
}

// tree lists a process and its descendants.
func tree(root int) (pids []int) {
	all, err := readTable()
	if err != nil {
		return nil
	}
	for pid := range all {
		if all.descends(pid, root) {
			pids = append(pids, pid)
		}
	}
	return pids
}

// lines returns the complete lines of the output.
func (j *job) lines() []string {
	text, err := os.ReadFile(j.path("out"))
	if err != nil {
		return nil
	}
	whole := text[:bytes.LastIndexByte(text, '\n')+1]
	return strings.Split(strings.TrimSpace(string(whole)), "\n")[:bytes.Count(whole, []byte("\n"))]
}

// number returns the number at the start of the last line of the output.
func (j *job) number() int {
	lines := j.lines()
	if len(lines) == 0 {
		return 0
	}
	n, _ := strconv.Atoi(strings.Fields(lines[len(lines)-1] + " x")[0])
	return n
}

// await waits until the condition is true. After a timeout, it fails the test and logs the
// job's output.
func (j *job) await(tb testing.TB, what string, condition func() bool) {
	tb.Helper()
	testwait.Until(tb, what, condition, func() string { return strings.Join(j.lines(), "\n") })
}

// awaitProgress waits until the job has counted further.
func (j *job) awaitProgress(tb testing.TB) {
	tb.Helper()
	n := j.number()
	j.await(tb, "the job to count further", func() bool { return j.number() > n+1 })
}

// save checkpoints the job and, by default, kills it. The caller can pass functions that edit
// the order first, for example to set another signal.
func (j *job) save(tb testing.TB, change ...func(*Order)) (file string, r *Report) {
	tb.Helper()
	o := Order{Target: Tree(j.pid()), File: j.path("job.ckpt"), Signal: syscall.SIGKILL, CRIU: needCRIU(tb)}
	for _, c := range change {
		c(&o)
	}
	r, err := Checkpoint(context.Background(), o)
	if err != nil {
		tb.Fatalf("checkpoint: %v", err)
	}
	if o.Signal == syscall.SIGKILL {
		_ = j.cmd.Wait()
		for _, p := range r.Manifest.Processes {
			reapAll([]int{p.PID})
		}
	}
	checkNoPrivateDirs(tb, j.dir)
	return o.File, r
}

// restart restarts a job from a file. The job is killed at the end of the test.
func restart(tb testing.TB, p Plan) *Job {
	tb.Helper()
	p.CRIU = needCRIU(tb)
	r, err := Restart(context.Background(), p)
	if err != nil {
		tb.Fatalf("restart: %v", err)
	}
	tb.Cleanup(func() {
		if p.NewPIDs {
			_ = r.Signal(syscall.SIGKILL)
		} else {
			for _, one := range r.Manifest.Processes {
				_ = syscall.Kill(one.PID, syscall.SIGKILL)
			}
		}
		_, _ = r.Wait()
		for _, one := range r.Manifest.Processes {
			reapAll([]int{one.PID})
		}
	})
	return r
}

// checkNoPrivateDirs fails the test if a checkpoint has left its private directory behind (see
// privateDir).
func checkNoPrivateDirs(tb testing.TB, dir string) {
	tb.Helper()
	if left, _ := filepath.Glob(filepath.Join(dir, privateDirPattern)); len(left) > 0 {
		tb.Errorf("the directories %v were not removed", left)
	}
}

// count prints lines "N pid P parent Q group G session S", where N counts the lines. If it has
// an argument, it exits with status 7 after that many lines.
func count(args []string) {
	last := 0
	if len(args) > 0 {
		last, _ = strconv.Atoi(args[0])
	}
	for n := 1; last == 0 || n <= last; n++ {
		sid, _ := unix.Getsid(0)
		fmt.Printf("%d pid %d parent %d group %d session %d\n", n, os.Getpid(), os.Getppid(), syscall.Getpgrp(), sid)
		time.Sleep(5 * time.Millisecond)
	}
	os.Exit(7)
}

// threads counts in ten threads at once.
func threads([]string) {
	var mu sync.Mutex
	total := 0
	for range 10 {
		go func() {
			runtime.LockOSThread()
			for {
				mu.Lock()
				total++
				fmt.Println(total, "thread", unix.Gettid())
				mu.Unlock()
				time.Sleep(10 * time.Millisecond)
			}
		}()
	}
	select {}
}

// memory uses the given number of megabytes. On SIGUSR1, it prints its longest pause since the
// last SIGUSR1. A pause is a time in which it did not run.
func memory(args []string) {
	megabytes, _ := strconv.Atoi(args[0])
	data := make([]byte, megabytes<<20)
	x := uint64(1)
	for i := 0; i+8 <= len(data); i += 8 {
		x ^= x << 13
		x ^= x >> 7
		x ^= x << 17
		for k := range 8 {
			data[i+k] = byte(x >> (8 * k))
		}
	}
	asked := make(chan os.Signal, 1)
	signal.Notify(asked, syscall.SIGUSR1)
	most, last := time.Duration(0), time.Now()
	for n := 1; ; n++ {
		time.Sleep(time.Millisecond)
		now := time.Now()
		most, last = max(most, now.Sub(last)), now
		select {
		case <-asked:
			fmt.Println(n, "gap", most.Microseconds())
			most = 0
		default:
			if n == 1 {
				fmt.Println(n, "gap", 0)
			}
		}
		data[n%len(data)]++
	}
}

// sums fills the given number of megabytes with random data, and prints their checksum again
// and again.
func sums(args []string) {
	megabytes, _ := strconv.Atoi(args[0])
	data := make([]byte, megabytes<<20)
	source := rand.NewChaCha8([32]byte{})
	_, _ = source.Read(data)
	for n := 1; ; n++ {
		fmt.Printf("%d %08x\n", n, crc32.Checksum(data, castagnoli))
		time.Sleep(5 * time.Millisecond)
	}
}

// talk sends numbers to itself over a TCP connection, and prints them.
func talk([]string) {
	var plain net.ListenConfig
	plain.SetMultipathTCP(false) // CRIU does not support it
	l, err := plain.Listen(context.Background(), "tcp", "127.0.0.1:0")
	if err != nil {
		panic(err)
	}
	a, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		panic(err)
	}
	b, err := l.Accept()
	if err != nil {
		panic(err)
	}
	in := bufio.NewReader(b)
	for n := 1; ; n++ {
		if _, err := fmt.Fprintln(a, n); err != nil {
			fmt.Println(n, "closed")
			break
		}
		line, err := in.ReadString('\n')
		if err != nil {
			fmt.Println(n, "closed")
			break
		}
		fmt.Print(line)
		time.Sleep(5 * time.Millisecond)
	}
	for {
		time.Sleep(time.Hour)
	}
}

// listen prints the address at which it listens, and closes each connection at once.
func listen([]string) {
	var plain net.ListenConfig
	plain.SetMultipathTCP(false) // CRIU does not support it
	l, err := plain.Listen(context.Background(), "tcp", "127.0.0.1:0")
	if err != nil {
		panic(err)
	}
	fmt.Println(l.Addr())
	for {
		conn, err := l.Accept()
		if err != nil {
			panic(err)
		}
		_ = conn.Close()
	}
}

// requester checkpoints a process. Its arguments are PID, FILE and SIGNAL. Tests kill it while
// it works.
func requester(args []string) {
	pid, _ := strconv.Atoi(args[0])
	sig, _ := strconv.Atoi(args[2])
	_, err := Checkpoint(context.Background(), Order{Target: Tree(pid), File: args[1], Signal: syscall.Signal(sig)})
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

// restarter restarts a job from a file, and waits for its end.
func restarter(args []string) {
	job, err := Restart(context.Background(), Plan{File: args[0]})
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	_, _ = job.Wait()
}

// limited is a writer with room for a limited number of bytes. Then it returns ENOSPC.
type limited struct {
	w    io.Writer
	left int // bytes
}

func (l *limited) Write(p []byte) (int, error) {
	if len(p) > l.left {
		return 0, unix.ENOSPC
	}
	l.left -= len(p)
	return l.w.Write(p)
}

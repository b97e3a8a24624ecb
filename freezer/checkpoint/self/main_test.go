package self

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/freezer/internal/selfwire"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// If this variable is set, the test program runs the role that it names. Such processes ask for
// their own checkpoint.
const roleVariable = "CHECKPOINT_TEST_ROLE"

var roles = map[string]func(args []string){
	"app":      app,
	"parent":   parent,
	"signals":  func([]string) { signals(true) },
	"unaware":  func([]string) { signals(false) },
	"asks":     asks,
	"connects": connects,
}

func TestMain(m *testing.M) {
	checkpoint.AtStage()
	if role := os.Getenv(roleVariable); role != "" {
		roles[role](os.Args[1:])
		os.Exit(0)
	}
	if os.Getenv(userVariable) != "" {
		if err := setUpNamespaces(); err != nil {
			fmt.Println(err)
			os.Exit(1)
		}
	}
	// Make orphans our children, so that we can reap them and free their pids.
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	// This process may have inherited files that are open on another mount. CRIU refuses to
	// checkpoint processes with such files.
	if err := unix.CloseRange(3, math.MaxInt32, unix.CLOSE_RANGE_CLOEXEC); err != nil {
		panic(err)
	}
	os.Exit(testenv.Isolated(m).Run())
}

var found = sync.OnceValues(func() (*checkpoint.CRIU, error) { return checkpoint.Find(context.Background()) })

// needCRIU skips a test if we are not root, or if there is no CRIU. If LOCKERD_REQUIRE_CRIU is
// set, the test fails instead.
func needCRIU(t *testing.T) {
	t.Helper()
	skip := t.Skip
	if os.Getenv("LOCKERD_REQUIRE_CRIU") != "" {
		skip = t.Fatal
	}
	testenv.Slow(t)
	if os.Geteuid() != 0 {
		skip("only root can checkpoint processes")
	}
	if _, err := found(); err != nil {
		skip(err)
	}
}

// app has the arguments FILE MODE. It listens at a port until there is a file "go". Then it
// stops listening, checkpoints itself, and listens again.
func app(args []string) {
	l := listen()
	fmt.Println("begun", l.Addr())
	for !fileExists("go") {
		time.Sleep(2 * time.Millisecond)
	}
	l.Close()
	o, err := Ask(context.Background(), args[0], Mode(args[1] == "exit"))
	if err != nil {
		fmt.Println("error", err)
	} else {
		l = listen()
		fmt.Printf("%v %v %s pid %d\n", o.Restored, l.Addr(), o.Restart, os.Getpid())
	}
	for {
		time.Sleep(time.Hour)
	}
}

func listen() net.Listener {
	var plain net.ListenConfig
	plain.SetMultipathTCP(false)
	l, err := plain.Listen(context.Background(), "tcp", "127.0.0.1:0")
	if err != nil {
		fmt.Println("error", err)
		os.Exit(1)
	}
	return l
}

// parent starts a child of another user, and asks for a checkpoint.
func parent(args []string) {
	cmd := exec.Command("/bin/sleep", "1000")
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65533, Gid: 65533}}
	if err := cmd.Start(); err != nil {
		fmt.Println("error", err)
		os.Exit(1)
	}
	if err := syscall.Setuid(65534); err != nil {
		fmt.Println("error", err)
		os.Exit(1)
	}
	asks(args)
	for {
		time.Sleep(time.Hour)
	}
}

// asks has the argument FILE. It asks for a checkpoint, and prints the server's answer.
func asks(args []string) {
	o, err := Ask(context.Background(), args[0], Stay)
	fmt.Println(o.Restored, err)
}

// connects has the arguments LINE... It sends the lines to the server, and keeps the
// connection open. In a line, PIPE stands for the descriptor of a pipe of this process.
func connects(lines []string) {
	conn, err := net.Dial("unix", os.Getenv(SocketVariable))
	if err != nil {
		fmt.Println("error", err)
		os.Exit(1)
	}
	r, _, err := os.Pipe()
	if err != nil {
		fmt.Println("error", err)
		os.Exit(1)
	}
	for _, line := range lines {
		fmt.Fprintln(conn, strings.ReplaceAll(line, "PIPE", fmt.Sprint(r.Fd())))
	}
	fmt.Println("connected")
	line, err := selfwire.ReadLine(selfwire.LineReader(conn))
	fmt.Printf("said %q %v\n", line, err)
	line, _ = selfwire.ReadLine(selfwire.LineReader(r))
	fmt.Printf("then %q\n", line)
}

// signals waits for a signal and prints it. If notify is set, it waits for the signals that ask
// for a checkpoint, and otherwise for SIGTERM.
func signals(notify bool) {
	c := make(chan os.Signal, 1)
	if notify {
		if err := Notify(c); err != nil {
			fmt.Println("error", err)
			os.Exit(1)
		}
	} else {
		signal.Notify(c, syscall.SIGTERM)
	}
	fmt.Println("ready")
	fmt.Println(<-c)
}

func fileExists(path string) bool { _, err := os.Stat(path); return err == nil }

// job is a process, and a server that checkpoints it. The process writes its output to the file
// "out".
type job struct {
	starting sync.Mutex
	cmd      *exec.Cmd
	dir      string
	socket   string
	events   chan Event
}

func (j *job) path(name string) string { return filepath.Join(j.dir, name) }
func (j *job) pid() int                { return j.cmd.Process.Pid }

// out returns the complete lines of the output.
func (j *job) out() string {
	text, _ := os.ReadFile(j.path("out"))
	return string(text[:bytes.LastIndexByte(text, '\n')+1])
}

// startRole starts a server, and this program in a role.
func startRole(t *testing.T, o Options, uid uint32, role string, args ...string) *job {
	t.Helper()
	j := startServer(t, o, int(uid))
	j.start(t, role, uid, args...)
	return j
}

// startServer starts a server for a job that is started later.
func startServer(t *testing.T, o Options, uid int) *job {
	t.Helper()
	dir, err := os.MkdirTemp("", "checkpoint-self-*") // other users cannot enter t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	if err := errors.Join(os.Chmod(dir, 0o755), os.Chown(dir, uid, uid)); err != nil {
		t.Fatal(err)
	}
	j := &job{dir: dir, socket: filepath.Join(dir, "socket"), events: make(chan Event, 64)}
	l, err := Listen(j.socket)
	if err != nil {
		t.Fatal(err)
	}
	if o.Root == nil {
		o.Root = func(int) int {
			j.starting.Lock() // the job may ask before j.cmd is set
			defer j.starting.Unlock()
			if j.cmd == nil {
				return 0
			}
			return j.pid()
		}
	}
	o.Done = func(e Event) { j.events <- e }
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- Serve(ctx, l, o) }()
	t.Cleanup(func() {
		cancel()
		if err := <-served; err != nil {
			t.Errorf("the server failed: %v", err)
		}
	})
	return j
}

// command returns a command that runs this program in a role, as the given user.
func (j *job) command(role string, uid uint32, args ...string) *exec.Cmd {
	cmd := exec.Command("/proc/self/exe", args...)
	cmd.Env = append(os.Environ(), roleVariable+"="+role, SocketVariable+"="+j.socket, "GORACE=atexit_sleep_ms=0")
	cmd.Dir = j.dir
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Credential: &syscall.Credential{Uid: uid, Gid: uid}}
	return cmd
}

// start starts the job in a role.
func (j *job) start(t *testing.T, role string, uid uint32, args ...string) {
	t.Helper()
	j.run(t, j.command(role, uid, args...))
}

// run starts the job with a command.
func (j *job) run(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	out, err := os.OpenFile(j.path("out"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	cmd.Stdout, cmd.Stderr = out, out
	j.starting.Lock()
	err = cmd.Start()
	if err == nil {
		j.cmd = cmd
	}
	j.starting.Unlock()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(j.kill)
}

func (j *job) kill() {
	_ = syscall.Kill(-j.pid(), syscall.SIGKILL) // the job has a process group of its own
	_, _ = j.cmd.Process.Wait()
	for {
		if _, err := syscall.Wait4(-j.pid(), nil, 0, nil); err != syscall.EINTR && err != nil {
			return
		}
	}
}

// await waits until the condition is true.
func (j *job) await(t *testing.T, what string, condition func() bool) {
	t.Helper()
	testwait.Until(t, what, condition, j.out)
}

// awaitLine waits for a line with a word in it, and returns the line's words.
func (j *job) awaitLine(t *testing.T, word string) []string {
	t.Helper()
	var found []string
	j.await(t, fmt.Sprintf("a line with %q", word), func() bool {
		for line := range strings.Lines(j.out()) {
			if strings.Contains(line, word) {
				found = strings.Fields(line)
			}
		}
		return found != nil
	})
	return found
}

// event waits until the server has answered a request.
func (j *job) event(t *testing.T) Event {
	t.Helper()
	select {
	case e := <-j.events:
		return e
	case <-time.After(30 * time.Second):
		t.Fatalf("the server answered no request within 30s; the job's output is\n%s", j.out())
		return Event{}
	}
}

// restart restarts a job from a file. The job is killed at the end of the test.
func (j *job) restart(t *testing.T, p checkpoint.Plan) {
	t.Helper()
	p.KeepGroups, p.KeepSessions = true, true
	r, err := checkpoint.Restart(t.Context(), p)
	if err != nil {
		t.Fatalf("restart: %v", err)
	}
	t.Cleanup(func() {
		_ = r.Signal(syscall.SIGKILL)
		_, _ = r.Wait()
	})
}

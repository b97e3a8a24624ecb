package systest

import (
	"bufio"
	"bytes"
	"cmp"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// A shell says where, as which user and for how long scripts run. Only t is required.
//
//	sh.run("lockctl status").expect(0, "Healthy")
//	job := sh.start("lockersh --lock db 'echo held; sleep 100'")
//	job.shows("held")
type shell struct {
	t       testing.TB
	host    shellHost // nil for the test's own host
	dir     string
	env     []string
	attr    syscall.SysProcAttr // the user and the process group; with Setpgid or Setsid, a kill hits the whole group
	errexit bool                // sh -e
	limit   time.Duration       // a script is killed after this time, or else at the end of the test
	drain   time.Duration       // see exec.Cmd.WaitDelay
}

// A shellHost is a *farm.Node or a *testhost.Host.
type shellHost interface{ Within(func() error) error }

// rootShell returns root's shell on a host that lockctl init has set up.
func rootShell(t testing.TB, h *testhost.Host) shell {
	return shell{t: t, host: h, env: testhost.AsRoot(t.Context(), "").Env, errexit: true}
}

// nobody is the id of an ordinary user, and of that user's group.
const nobody = 65534

// nobodyShell is like rootShell, for an ordinary user.
func nobodyShell(t testing.TB, h *testhost.Host) shell { return rootShell(t, h).as(nobody) }

// as returns the same shell for the user and the group with this id.
func (sh shell) as(id uint32) shell {
	sh.attr.Credential = &syscall.Credential{Uid: id, Gid: id}
	return sh
}

// on returns the same shell on another host.
func (sh shell) on(host shellHost) shell {
	sh.host = host
	return sh
}

// program prepares a run without sh, for tests to which the name or the parent of the process matters.
func (sh shell) program(argv ...string) *shellRun {
	ctx := sh.t.Context()
	if sh.limit > 0 {
		ctx = limited(sh.t, sh.limit)
	}
	c := exec.CommandContext(ctx, argv[0], argv[1:]...)
	c.Dir, c.Env, c.SysProcAttr, c.WaitDelay = sh.dir, slices.Clone(sh.env), &sh.attr, sh.drain
	if sh.attr.Setpgid || sh.attr.Setsid {
		c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGKILL) }
	}
	return &shellRun{Cmd: c, t: sh.t, host: sh.host, title: strings.Join(argv, " "), reaped: make(chan struct{})}
}

// script prepares a run of a script, whose arguments begin at $1.
func (sh shell) script(text string, args ...string) *shellRun {
	argv := []string{"sh", "-c", text}
	if sh.errexit {
		argv[1] = "-ec"
	}
	if len(args) > 0 {
		argv = slices.Concat(argv, []string{"sh"}, args)
	}
	r := sh.program(argv...)
	r.title = text
	return r
}

func (sh shell) run(script string, args ...string) *shellRun {
	sh.t.Helper()
	return sh.script(script, args...).run()
}

func (sh shell) start(script string, args ...string) *shellRun {
	sh.t.Helper()
	return sh.script(script, args...).start()
}

// until repeats a script until a part of its output matches, whatever its exit status is.
func (sh shell) until(pace testwait.Pace, script, pattern string) {
	sh.t.Helper()
	testwait.Within(sh.t, pace.Limit, script, func() error {
		err := matches(sh.run(script).output(), pattern)
		if err != nil {
			time.Sleep(pace.Every) // each try starts programs
		}
		return err
	})
}

// A shellRun is one run of a script or a program. Before the start, a test may change the fields of Cmd. The run's
// output consists of those of Stdout and Stderr that the test leaves nil.
//
// The process is reaped only when the test asks for its end. Until then, its pid and the number of its group
// cannot be reused. On a *testhost.Host it is reaped at once, because PowerOff waits for that.
type shellRun struct {
	*exec.Cmd
	t     testing.TB
	host  shellHost
	title string

	file  string     // the path of the output; empty if the output goes through a pipe
	piped syncBuffer // the output that has come through the pipe

	reaping sync.Once
	reaped  chan struct{}
	err     error // of Wait; valid once reaped is closed
}

// run returns when the script has ended, and its children have closed the output too.
func (r *shellRun) run() *shellRun {
	r.t.Helper()
	r.launch(&r.piped)
	_ = r.Wait() // the caller judges the end
	return r
}

// runApart is like run, but keeps the two outputs apart.
func (r *shellRun) runApart() (status int, stdout, stderr string) {
	r.t.Helper()
	var errs strings.Builder
	r.Stderr = &errs
	r.run()
	return r.status(), r.output(), errs.String()
}

// start runs the script in the background. The output goes to a file, so no child can delay the script's end.
func (r *shellRun) start() *shellRun {
	r.t.Helper()
	return r.startInto(filepath.Join(r.t.TempDir(), "output"))
}

// startInto is like start, with this file for the output.
func (r *shellRun) startInto(path string) *shellRun {
	r.t.Helper()
	f, err := os.Create(path)
	must(r.t, err)
	defer f.Close()
	r.file = path
	return r.background(f)
}

// startRedirected is like start, for a script that itself sends its output to this file in its directory.
// The open file then belongs to the mounts of the script's host, which a checkpoint needs.
func (r *shellRun) startRedirected(name string) *shellRun {
	r.t.Helper()
	r.file = filepath.Join(r.Dir, name)
	return r.background(nil)
}

// startPiped is like start, but needs no file system. As with run, the end includes the children that keep the output open.
func (r *shellRun) startPiped() *shellRun {
	r.t.Helper()
	return r.background(&r.piped)
}

// startReading is like start, but the returned function gets the standard output. It waits for each line for at most limit.
func (r *shellRun) startReading(limit time.Duration) (readLine func() (string, error)) {
	r.t.Helper()
	ours, theirs, err := os.Pipe()
	must(r.t, err)
	defer theirs.Close()
	r.t.Cleanup(func() { _ = ours.Close() })
	r.Stdout = theirs
	r.start()
	lines := bufio.NewReader(ours)
	return func() (string, error) {
		must(r.t, ours.SetReadDeadline(time.Now().Add(limit)))
		return lines.ReadString('\n')
	}
}

// background starts a script that ends with the test. A failed test prints the end of its output.
func (r *shellRun) background(output io.Writer) *shellRun {
	r.t.Helper()
	r.launch(output)
	if _, canPowerOff := r.host.(*testhost.Host); canPowerOff {
		r.reap()
	}
	r.t.Cleanup(func() {
		r.sendKill()
		r.endsWithin(drain) // a frozen process may end only after a later clean-up
		if r.t.Failed() && r.output() != "" {
			r.t.Logf("--- %s\n%s", r.title, lastLines(r.output(), 30))
		}
	})
	return r
}

func (r *shellRun) launch(output io.Writer) {
	r.t.Helper()
	r.Stdout, r.Stderr = cmp.Or(r.Stdout, output), cmp.Or(r.Stderr, output)
	if r.host == nil {
		must(r.t, r.Start())
	} else {
		must(r.t, r.host.Within(r.Start))
	}
}

// Wait is like the method of Cmd, but any goroutine may call it, and more than once.
func (r *shellRun) Wait() error {
	r.reaping.Do(func() {
		r.err = r.Cmd.Wait()
		close(r.reaped)
	})
	return r.err
}

// reap lets a goroutine wait for the script.
func (r *shellRun) reap() { go func() { _ = r.Wait() }() }

// done returns a channel that is closed after the end of the script.
func (r *shellRun) done() <-chan struct{} {
	r.reap()
	return r.reaped
}

// endsWithin waits for the end of the script, and reports whether it came in time.
func (r *shellRun) endsWithin(limit time.Duration) bool {
	select {
	case <-r.done():
	case <-time.After(limit):
	}
	return r.isReaped()
}

// isReaped reports the end of a script for which a goroutine waits: see reap.
func (r *shellRun) isReaped() bool {
	select {
	case <-r.reaped:
		return true
	default:
		return false
	}
}

// kill ends the script with SIGKILL, and waits for its end.
func (r *shellRun) kill() {
	r.sendKill()
	<-r.done()
}

func (r *shellRun) sendKill() {
	if !r.isReaped() {
		_ = r.Cancel() // it may have ended
	}
}

// status waits for the end of the script. A signal counts as 128 plus its number.
func (r *shellRun) status() int {
	r.t.Helper()
	err := r.Wait()
	if r.ProcessState == nil {
		r.t.Fatalf("%s: %v", r.title, err)
	}
	return farm.ExitCode(r.ProcessState)
}

// output returns the output so far.
func (r *shellRun) output() string {
	if r.file == "" {
		return r.piped.String()
	}
	b, _ := os.ReadFile(r.file) // the script may not have created it yet
	return string(b)
}

// want waits for the end of the script, and compares its status and its whole output. The test goes on after a failure.
func (r *shellRun) want(status int, pattern string) {
	r.t.Helper()
	got := r.status()
	if got != status || matches(r.output(), `^(?:`+pattern+`)$`) != nil {
		r.t.Error(r.mismatch(status, pattern))
	}
}

// expect waits for the end of the script, and returns its output. It ends the test unless a part of the output
// matches, and the script has exited with this status. A death by a signal is no such exit.
func (r *shellRun) expect(status int, pattern string) string {
	r.t.Helper()
	got := exitCode(r.Wait())
	if got != status || matches(r.output(), pattern) != nil {
		r.t.Fatal(r.mismatch(status, pattern))
	}
	return r.output()
}

func (r *shellRun) mismatch(status int, pattern string) string {
	return fmt.Sprintf("%s: got %v and the output\n%swant status %d and %q", r.title, r.err, r.output(), status, pattern)
}

// shows waits until a part of the output matches.
func (r *shellRun) shows(pattern string) {
	r.t.Helper()
	testwait.Within(r.t, time.Minute, r.title, func() error { return matches(r.output(), pattern) })
}

func matches(text, pattern string) error {
	if !regexp.MustCompile(pattern).MatchString(text) {
		return fmt.Errorf("got\n%swant %q", text, pattern)
	}
	return nil
}

// syncBuffer can be read while a program writes to it.
type syncBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (b *syncBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.Write(p)
}

func (b *syncBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.String()
}

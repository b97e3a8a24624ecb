package systest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// user runs shell scripts on the hosts of a farm. All hosts share the user's home directory, which
// is also the working directory.
type user struct {
	t    *testing.T
	home string
	farm *farm.Farm // nil if there is no cluster
}

func newUser(t *testing.T, f *farm.Farm) *user {
	u := &user{t: t, home: t.TempDir(), farm: f}
	must(t, os.Mkdir(filepath.Join(u.home, "run"), 0o700))
	t.Cleanup(u.killLocalServers)
	return u
}

// shellRun is a running shell script.
type shellRun struct {
	*exec.Cmd
	t   *testing.T
	log string // the file with both outputs
}

// prepare makes the command for a script. On a node's host, the script asks that node first. If
// the node is nil, the script runs here, and knows no cluster.
func (u *user) prepare(at *farm.Node, text string) *shellRun {
	u.t.Helper()
	c := exec.CommandContext(limited(u.t, 5*time.Minute), "sh", "-c", text)
	c.Dir, c.SysProcAttr = u.home, &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	c.Cancel = func() error { return syscall.Kill(-c.Process.Pid, syscall.SIGKILL) }
	c.Env = []string{"PATH=" + filepath.Dir(lockersh) + ":" + os.Getenv("PATH"), "HOME=" + u.home, "XDG_RUNTIME_DIR=" + u.home + "/run", "USER=ann", testenv.NoConfig}
	if at != nil {
		hosts := []string{at.Client()}
		for _, n := range u.farm.Nodes {
			hosts = append(hosts, n.Client())
		}
		c.Env = append(c.Env, "IPCLOCKER_HOST="+strings.Join(hosts, ","), "LOCKERD_HTTP="+at.HTTP())
	}
	log, err := os.CreateTemp(u.home, "output")
	must(u.t, err)
	c.Stdout, c.Stderr = log, log
	return &shellRun{Cmd: c, t: u.t, log: log.Name()}
}

func (s *shellRun) startAt(at *farm.Node) *shellRun {
	s.t.Helper()
	defer s.Stdout.(*os.File).Close()
	if at == nil {
		must(s.t, s.Start())
	} else {
		must(s.t, at.Within(s.Start))
	}
	return s
}

func (u *user) start(at *farm.Node, text string) *shellRun {
	u.t.Helper()
	return u.prepare(at, text).startAt(at)
}

func (s *shellRun) output() string {
	b, _ := os.ReadFile(s.log) // a missing file fails the comparison that follows
	return string(b)
}

// want waits for the end of the script, and compares its exit status and its whole output.
func (s *shellRun) want(status int, pattern string) {
	s.t.Helper()
	if err := s.Wait(); farm.ExitCode(s.ProcessState) != status || !regexp.MustCompile(`^(?:`+pattern+`)$`).MatchString(s.output()) {
		s.t.Errorf("%s: got %v and the output\n%swant status %d and %q", s.Args[2], err, s.output(), status, pattern)
	}
}

// shows waits until a part of the output matches.
func (s *shellRun) shows(pattern string) {
	s.t.Helper()
	testwait.Within(s.t, time.Minute, s.Args[2], func() error { return matches(s.output(), pattern) })
}

// until repeats a script until a part of its output matches.
func (u *user) until(at *farm.Node, text, pattern string) {
	u.t.Helper()
	testwait.Within(u.t, time.Minute, text, func() error {
		s := u.start(at, text)
		_ = s.Wait() // only the output counts
		err := matches(s.output(), pattern)
		if err != nil {
			time.Sleep(50 * time.Millisecond) // each try starts programs
		}
		return err
	})
}

func matches(text, pattern string) error {
	if !regexp.MustCompile(pattern).MatchString(text) {
		return fmt.Errorf("got\n%swant %q", text, pattern)
	}
	return nil
}

// hold runs lockersh with these options, and returns when lockersh has the lock. The returned
// function ends the command, and waits for lockersh.
func (u *user) hold(at *farm.Node, options string) (s *shellRun, end func()) {
	u.t.Helper()
	s = u.prepare(at, "exec lockersh "+options+` -- sh -c 'echo held; exec cat'`)
	in, err := s.StdinPipe()
	must(u.t, err)
	s.startAt(at).shows("held\n")
	return s, func() {
		u.t.Helper()
		must(u.t, in.Close())
		s.want(0, "held\n")
	}
}

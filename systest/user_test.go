package systest

import (
	"os"
	"path/filepath"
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
	t.Cleanup(u.removeLocalServers)
	return u
}

// shell returns the user's shell on a node's host, where scripts ask that node first. If the node is nil,
// scripts run here, and know no cluster.
func (u *user) shell(at *farm.Node) shell {
	sh := shell{t: u.t, dir: u.home, attr: syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}, limit: 5 * time.Minute}
	sh.env = []string{"PATH=" + filepath.Dir(lockersh) + ":" + os.Getenv("PATH"), "HOME=" + u.home, "LOCKERSH_LOCAL_HOME=" + u.home, "XDG_RUNTIME_DIR=" + u.home + "/run", "USER=ann", testenv.NoConfig}
	if at == nil {
		return sh
	}
	hosts := []string{at.Client()}
	for _, n := range u.farm.Nodes {
		hosts = append(hosts, n.Client())
	}
	sh.env = append(sh.env, "IPCLOCKER_HOST="+strings.Join(hosts, ","), "LOCKERD_HTTP="+at.HTTP())
	return sh.on(at)
}

func (u *user) start(at *farm.Node, text string) *shellRun {
	u.t.Helper()
	return u.shell(at).start(text)
}

// until repeats a script until a part of its output matches.
func (u *user) until(at *farm.Node, text, pattern string) {
	u.t.Helper()
	u.shell(at).until(testwait.Pace{Limit: time.Minute, Every: 50 * time.Millisecond}, text, pattern)
}

// hold runs lockersh with these options, and returns when lockersh has the lock. The returned
// function ends the command, and waits for lockersh.
func (u *user) hold(at *farm.Node, options string) (s *shellRun, end func()) {
	u.t.Helper()
	s = u.shell(at).script("exec lockersh " + options + ` -- sh -c 'echo held; exec cat'`)
	in, err := s.StdinPipe()
	must(u.t, err)
	s.start().shows("held\n")
	return s, func() {
		u.t.Helper()
		must(u.t, in.Close())
		s.want(0, "held\n")
	}
}

package systest

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// desk is a directory in which a user runs commands, with the programs in PATH. It begins with
// the files server.key, agent.key and client.key.
type desk struct {
	t   *testing.T
	dir string
	env []string
}

const deriveKeys = "chmod 600 server.key; lockctl keygen --agent server.key >new; mv new agent.key; lockctl keygen --client server.key >new; mv new client.key"

func newDesk(t *testing.T) *desk {
	d := &desk{t: t, dir: t.TempDir()}
	d.env = append(farm.Environ(), "PATH="+filepath.Dir(lockctl)+":"+os.Getenv("PATH"), "LOCKERD_ADMIN="+d.path("none"), "USER=ann")
	d.expect(0, "^$", "lockctl keygen >server.key; "+deriveKeys)
	return d
}

func (d *desk) path(name string) string { return filepath.Join(d.dir, name) }

// use makes later commands talk to a node.
func (d *desk) use(n *farm.Node) {
	d.env = append(d.env, "IPCLOCKER_HOST="+n.Client(), "LOCKERD_HTTP="+n.HTTP())
}

func (d *desk) shell() shell {
	return shell{t: d.t, dir: d.dir, env: d.env, attr: syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}, errexit: true, limit: 3 * time.Minute, drain: drain}
}

// expect runs a script, and checks its exit status and its output.
func (d *desk) expect(code int, pattern, script string) string {
	d.t.Helper()
	return d.shell().run(script).expect(code, pattern)
}

// eventually runs a script until its output matches, whatever its exit status is.
func (d *desk) eventually(pattern, script string) {
	d.t.Helper()
	d.shell().until(testwait.Pace{Limit: time.Minute, Every: 200 * time.Millisecond}, script, pattern)
}

// awaitOutput is like eventually, with twice the time.
func (d *desk) awaitOutput(pattern, script string) {
	d.t.Helper()
	d.shell().until(testwait.Pace{Limit: 2 * time.Minute, Every: 100 * time.Millisecond}, script, pattern)
}

// start starts servers with server.key, and agents with agent.key.
func (d *desk) start(o farm.Options) *farm.Farm {
	d.t.Helper()
	o.Key, o.AgentKey = d.path("server.key"), d.path("agent.key")
	f := start(d.t, o)
	d.use(f.Nodes[len(f.Nodes)-1])
	return f
}

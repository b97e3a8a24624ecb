package systest

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testjob"
	"github.com/lockerd/lockerd/systest/farm"
)

// A jobFarm is the cluster of lockctl init with one further host, on which an ordinary user runs
// jobs. The next jobs wait on the first server's host.
type jobFarm struct {
	*farm.Farm
	t       *testing.T
	site    *testjob.Site
	servers []*farm.Node
	host    *testhost.Host
	agent   *farm.Node // nil if the host has no node
	cgroup  string     // of the engine, after startDocker
}

// newJobFarm needs options with one agent, or one bare host.
func newJobFarm(t *testing.T, o farm.Options, locks ...string) *jobFarm {
	o.Init, o.InitArgs = true, append([]string{"--failover", failoverTime.String()}, o.InitArgs...)
	f := &jobFarm{t: t, site: must1(testjob.NewSite(t.TempDir(), lockersh, locks...))(t)}
	f.Farm = start(t, o)
	f.servers = f.Nodes[:o.Servers]
	if o.Agents > 0 {
		f.agent = f.Nodes[o.Servers]
		f.host = f.agent.Machine
	} else {
		f.host = f.Bare[0]
	}
	must(t, f.site.Mount(f.host))
	must(t, f.site.Mount(f.servers[0].Machine))
	f.asRoot(f.host, `groupadd -f project; usermod -aG project nobody`)
	return f
}

func (f *jobFarm) asRoot(host *testhost.Host, script string, args ...string) {
	f.t.Helper()
	must(f.t, host.Run(testhost.AsRoot(limited(f.t, time.Minute), script, args...)))
}

// install puts files into the PATH of the jobs.
func (f *jobFarm) install(paths ...string) {
	for _, path := range paths {
		must1(f.site.Install(filepath.Base(path), path, 0o755))(f.t)
	}
}

const hostConfig = "LOCKERD_CLIENT_CONFIG=/etc/lockerd/client.toml"

func (f *jobFarm) startFirst(spec testjob.Spec) *testjob.Job {
	spec.Name, spec.Host = "first", f.host
	spec.Env = append(spec.Env, hostConfig, "SERVER="+f.servers[0].Host)
	return startLogged(f.t, f.site, spec)
}

func (f *jobFarm) queueNext(lock string, shape testjob.Shape) *testjob.Job {
	j := startLogged(f.t, f.site, testjob.Spec{Name: "next", Lock: lock, Host: f.servers[0].Machine, Shape: shape, Env: []string{hostConfig}})
	awaitQueued(f.t, f.servers[0], j)
	return j
}

func (f *jobFarm) cutHost()      { must(f.t, f.Cut(f.host)) }
func (f *jobFarm) healHost()     { must(f.t, f.Heal(f.host)) }
func (f *jobFarm) restartAgent() { stopAndStart(f.t, f.agent) }

// powerOff cuts the host off first, because a dead kernel closes no connections.
func (f *jobFarm) powerOff() {
	f.cutHost()
	f.host.PowerOff()
}

func (f *jobFarm) killServers() {
	for _, n := range f.servers {
		n.Kill()
	}
}

func (f *jobFarm) startServers() {
	for _, n := range f.servers {
		must(f.t, n.Start())
	}
	ready(f.t, f.Farm)
}

// takesSteps watches a job for the time of twenty steps.
func takesSteps(j *testjob.Job) bool {
	before := j.Steps()
	time.Sleep(2 * time.Second)
	return j.Steps() > before
}

package systest

import (
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

func TestAlertRulesFire(t *testing.T) {
	t.Parallel()
	testenv.NeedProgram(t, "promtool")
	program(t, "promtool", "test", "rules", "../deploy/prometheus-alerts.test.yml")
}

func TestHealthComparesTheRulesOfNodes(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	d.expect(0, "", `printf '[[rule]]\nprefix = "prod/"\ntake = ["user:ann role:client", "user:bob"]\n' >server.toml; : >agent.toml`)
	f := d.start(farm.Options{Agents: 1, Args: []string{"--config", d.path("server.toml")}, AgentArgs: []string{"--config", d.path("agent.toml")}})
	for _, n := range f.Nodes {
		d.eventually(`(?s)NOT HEALTHY.*rules.* differ.*\(a1\), \(n1\)`, "lockctl status --addr "+n.HTTP())
	}
	d.expect(0, "", `printf '[[rule]]\nprefix = "prod/"\ntake = ["user:bob", "role:client  user:ann"]\n' >agent.toml`)
	hangUpOn(t, f.Nodes[1])
	for _, n := range f.Nodes {
		d.awaitCheck(n, "rules", 0)
	}
}

func TestHealthAtAnAgentCoversTheCluster(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	f := d.start(farm.Options{Servers: 3, Agents: 1})
	d.expect(0, "", "lockctl --key-file server.key pause x")
	must(t, f.Nodes[2].Signal(syscall.SIGTERM))
	d.eventually("^0", "lockctl members | grep -c n3")
	const want = "(?s)NOT HEALTHY.*server n3 is not reachable.*grants are held back"
	d.eventually(want, "lockctl status")
	f.Nodes[3].Kill() // the next agent has never seen n3
	must(t, f.Nodes[3].Start())
	d.eventually(want, "lockctl status")
}

// awaitCheck waits until a health check has this value in a node's metrics.
func (d *desk) awaitCheck(n *farm.Node, check string, value int) {
	d.t.Helper()
	d.eventually(fmt.Sprintf(`check="%s"\} %d`, check, value), "curl -s --noproxy '*' "+n.HTTP()+"/metrics | grep ^lockerd_health")
}

func TestHealthFollowsACertificateToItsEndAndRenewal(t *testing.T) {
	t.Parallel()
	d, site, dir := newDesk(t), keystest.NewSite(t), t.TempDir()
	s, a := site.Issue(t, t.TempDir(), "n1", "lockerd-server"), site.Issue(t, dir, "a1", "lockerd-agent")
	f := d.start(farm.Options{
		Agents: 1, Args: []string{"--tls-cert", s.Cert, "--tls-key", s.CertKey, "--tls-ca", s.CA},
		AgentArgs: []string{"--tls-cert", a.Cert, "--tls-key", a.CertKey},
	})
	server, agent := f.Nodes[0], f.Nodes[1]
	for _, step := range []struct {
		left              time.Duration
		atAgent, atServer int
	}{{10 * time.Minute, 2, 2}, {4 * time.Second, 3, 2}, {time.Hour, 0, 0}} {
		site.IssueFor(t, dir, "a1", "lockerd-agent", step.left)
		hangUpOn(t, agent)
		d.awaitCheck(agent, "certificate", step.atAgent)
		d.awaitCheck(server, "certificate", step.atServer)
	}
}

func TestHealthWarnsBeforeLimitsRefuse(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	n := d.start(farm.Options{Files: 128}).Nodes[0] // room for 56 clients
	d.expect(0, "52 paused prefixes", `for i in $(seq 52); do lockctl --key-file server.key pause "$i*" >/dev/null; done; lockctl status || true`)
	for _, step := range []struct {
		clients int
		want    string
	}{{48, "warning: there are 48 client connections"}, {8, "(?s)not ready.*critical: there are 56 client connections"}} {
		for range step.clients {
			conn := must1(net.Dial("tcp", n.Client()))(t)
			t.Cleanup(func() { _ = conn.Close() })
		}
		d.eventually(step.want, "lockctl status")
	}
}

func TestServerShortensItsLogBeforeItRefusesLocks(t *testing.T) {
	t.Parallel()
	if !inside(t, unix.CLONE_NEWNS|unix.CLONE_NEWPID) {
		return
	}
	ownProc(t)
	must(t, unix.Mount("tmpfs", "/mnt", "tmpfs", 0, "size=200m"))
	d := newDesk(t)
	n := d.start(farm.Options{Args: []string{"--data-dir", "/mnt/data"}}).Nodes[0]
	d.keep(n, "bob", "kept")
	var names []string
	for i := range 32 {
		names = append(names, fmt.Sprint(i, strings.Repeat("x", 1000)))
	}
	lock := func() {
		must(t, must1(locker.Acquire(t.Context(), locker.Options{Hosts: []string{n.Client()}, Locks: names}))(t).Close())
	}
	segments := func() int { return len(must1(filepath.Glob("/mnt/data/log/*.wal"))(t)) }
	for segments() < 4 {
		lock()
	}
	// Another program leaves less than the 64 MiB that a leader needs. The log has 64 MiB.
	d.expect(0, "", "fallocate -l 80M /mnt/other")
	testwait.Within(t, time.Minute, "a short log", func() error {
		if lock(); segments() > 2 {
			return fmt.Errorf("it has %d segments", segments())
		}
		return nil
	})
	for range 1200 { // more than the space that is left
		lock()
		time.Sleep(2 * time.Millisecond) // a server measures its disk once a second, and tmpfs is faster than any disk
	}
	d.awaitCheck(n, "disk", 0)
	n.Kill()
	must(t, n.Start())
	d.eventually("kept", "lockctl locks")
}

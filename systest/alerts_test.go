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

// TestGuideSetsUpPrometheus follows docs/guides/alerts.md in the cluster of lockctl init. Prometheus has a host
// of its own, so it sees the series of jobs only with its token.
func TestGuideSetsUpPrometheus(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	prometheus, promtool := testenv.NeedProgram(t, "prometheus"), testenv.NeedProgram(t, "promtool")
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	const page = "../docs/guides/alerts.md"
	f, dir := start(t, farm.Options{Init: true, Servers: 3, Bare: 1}), t.TempDir()
	server, monitor := rootShell(t, f.Nodes[0].Machine), rootShell(t, f.Bare[0])
	here := strings.NewReplacer("lockerd-cluster/server", "/etc/lockerd", "/etc/prometheus", dir, "promtool", promtool,
		"lock1", f.Nodes[0].Host, "lock2", f.Nodes[1].Host, "lock3", f.Nodes[2].Host)
	pace := testwait.Pace{Limit: time.Minute, Every: 200 * time.Millisecond}

	scrape := commandsBelow(t, page, "Scrape the metrics")
	server.run(`cd "$1"`+"\n"+here.Replace(scrape[0]), dir).expect(0, "as reader")
	config := "    global: {scrape_interval: 1s, evaluation_interval: 1s}\n" + scrape[1] + commandsBelow(t, page, "Install the alert rules")[0]
	must(t, os.WriteFile(filepath.Join(dir, "prometheus.yml"), []byte(here.Replace(config)), 0o600))
	must(t, os.WriteFile(filepath.Join(dir, "prometheus-alerts.yml"), must1(os.ReadFile("../deploy/prometheus-alerts.yml"))(t), 0o600))
	monitor.start(`cd "$1"; exec "$2" --config.file prometheus.yml --storage.tsdb.path data --web.listen-address 127.0.0.1:9090`, dir, prometheus)
	for _, e := range examplesOf(t, page) {
		monitor.until(pace, here.Replace(e.command), e.output)
	}
	server.until(pace, commandsBelow(t, page, "Monitor without Prometheus")[0], "^Healthy(?s:.*)\nOK")

	server.run(`cd "$1"; lockctl token revoke lockerd.token`, dir).expect(0, "")
	monitor.run("lockersh --lock drill --job drill -- false").expect(1, "^$")
	monitor.until(pace, promtool+" query instant http://localhost:9090 ALERTS", "LockerdRefusals")
}

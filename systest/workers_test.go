package systest

import (
	"fmt"
	"os"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/systest/farm"
)

// workersEnv, with the value "all", runs every server of workers.py with and without a node.
const workersEnv = "SYSTEST_WORKERS"

// uWSGI forks its workers in C, so Python's hooks do not run. The other servers fork through Python.
func TestWorkersOfPythonServersTakeTurns(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	testenv.NeedProgram(t, "uwsgi_python3")
	servers, hosts := []string{"uwsgi", "multiprocessing"}, []farm.Options{{Bare: 1}}
	if os.Getenv(workersEnv) == "all" {
		servers, hosts = append(servers, "uwsgi-threads", "gunicorn", "celery"), append(hosts, farm.Options{Agents: 1})
	}
	t.Parallel()
	isInside := inside(t, syscall.CLONE_NEWNET)
	if !isInside {
		return
	}
	for _, o := range hosts {
		t.Run(fmt.Sprint("agents=", o.Agents), func(t *testing.T) {
			o.Servers, o.Args = 1, shortHangups
			f := newJobFarm(t, o)
			f.install("../client/python/lockerd.py")
			path := must1(f.site.Install("workers.py", "testdata/workers/workers.py", 0o755))(t)
			var running sync.WaitGroup
			for _, server := range servers {
				running.Go(func() {
					err := f.host.Run(testhost.AsUser(limited(t, 3*time.Minute), `exec "$@"`, path, server))
					if err != nil {
						t.Errorf("%s: %v", server, err)
					}
				})
			}
			running.Wait()
		})
	}
}

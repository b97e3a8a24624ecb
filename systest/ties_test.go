package systest

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

const (
	// serviceKillsEnv says how often each busy service is killed.
	serviceKillsEnv = "SYSTEST_SERVICE_KILLS"
	// proxiesEnv names the directory into which Debian's nginx, libnginx-mod-stream and passt are unpacked.
	proxiesEnv = "SYSTEST_PROXIES"
)

var buildService = sync.OnceValue(func() error {
	return testenv.Build(filepath.Dir(lockerd), "./testdata/holders/goservice")
})

// A tieFarm has one host without a node, on which an ordinary user runs programs.
type tieFarm struct {
	*jobFarm
	services map[string]string // the paths of goservice and service.py, by language
}

// newTieFarm returns nil outside the test's own network namespace.
func newTieFarm(t *testing.T, servers int) *tieFarm {
	return newTieFarmOf(t, farm.Options{Servers: servers, Bare: 1})
}

func newTieFarmOf(t *testing.T, o farm.Options) *tieFarm {
	testenv.NeedRoot(t, "creating hosts needs root")
	testenv.NeedProgram(t, "python3")
	if os.Getenv(insideEnv) == "" {
		must(t, buildService())
	}
	t.Parallel()
	isInside := inside(t, syscall.CLONE_NEWNET)
	if !isInside {
		return nil
	}
	o.Args = shortHangups
	f := newJobFarm(t, o)
	f.install("../client/python/lockerd.py")
	return &tieFarm{f, map[string]string{
		"go":     must1(f.site.Install("goservice", filepath.Dir(lockerd)+"/goservice", 0o755))(t),
		"python": must1(f.site.Install("service.py", "testdata/holders/service.py", 0o755))(t),
	}}
}

// A deskProgram is a process on the host without a node.
type deskProgram struct {
	*shellRun
	input *os.File // unlike a StdinPipe, it stays open for the children of a killed program
}

// startDeskProgram starts a script, and waits for its first line.
func startDeskProgram(sh shell, script string, args ...string) *deskProgram {
	sh.t.Helper()
	in, input, err := os.Pipe()
	must(sh.t, err)
	defer in.Close()
	sh.t.Cleanup(func() { input.Close() })
	p := &deskProgram{sh.script(script, args...), input}
	p.Stdin = in
	readLine := p.startReading(time.Minute)
	_, err = readLine()
	if err != nil {
		sh.t.Fatalf("%v has not started: %v", p.Args, err)
	}
	return p
}

func (f *tieFarm) startService(language, mode, lock string) *deskProgram {
	f.t.Helper()
	return startDeskProgram(nobodyShell(f.t, f.host), `exec "$@"`, f.services[language], mode, lock)
}

func (f *tieFarm) holds() []api.Hold {
	return must1(f.servers[0].API().Locks(f.t.Context(), admin.LockQuery{}))(f.t).Holds
}

// awaitHolds waits until just these locks are held.
func (f *tieFarm) awaitHolds(want ...string) {
	f.t.Helper()
	want = slices.Sorted(slices.Values(want))
	testwait.Within(f.t, time.Minute, fmt.Sprint("the holds ", want), func() error {
		var got []string
		for _, h := range f.holds() {
			got = append(got, h.Lock)
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			return fmt.Errorf("these are held: %v", got)
		}
		return nil
	})
}

// passGrace returns when an earlier close would have freed its lock.
func (f *tieFarm) passGrace() {
	f.startService("go", "idle", "clock").kill()
	testwait.Within(f.t, time.Minute, "the end of a killed program's hold", isTrue(func() bool {
		return !slices.ContainsFunc(f.holds(), func(h api.Hold) bool { return h.Lock == "clock" })
	}))
}

func TestKilledServicesLeaveNoLock(t *testing.T) {
	f := newTieFarm(t, 3)
	if f == nil {
		return
	}
	seed, kills := number("SYSTEST_SEED", 1), number(serviceKillsEnv, 6)
	random := rand.New(rand.NewPCG(uint64(seed), 0))
	signals := []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL, syscall.SIGSTOP}
	for _, language := range []string{"go", "python"} {
		for i := range kills {
			p := f.startService(language, "busy", fmt.Sprint(language, i))
			time.Sleep(time.Duration(random.Int64N(int64(100 * time.Millisecond))))
			must(t, p.Process.Signal(signals[i%len(signals)]))
			time.Sleep(20 * time.Millisecond) // answers reach the stopped service
			p.kill()
		}
	}
	f.awaitHolds()
	t.Logf("%d kills of each service with the seed %d have left no lock", kills, seed)
}

func TestChildrenAndRestartsOfServers(t *testing.T) {
	f := newTieFarm(t, 3)
	if f == nil {
		return
	}
	var parents, alone []*deskProgram
	for language := range f.services {
		// The child of the first has the ties of servers that have all restarted since. That of the second lacks only one.
		parents = append(parents, f.startService(language, "parent", "doubt-"+language))
		alone = append(alone, f.startService(language, "idle", "alone-"+language))
	}
	for _, n := range f.servers {
		stopAndStart(t, n)
	}
	for language := range f.services {
		parents = append(parents, f.startService(language, "parent", "child-"+language))
	}
	stopAndStart(t, f.servers[1])
	f.passGrace()
	for _, p := range slices.Concat(parents, alone) {
		p.kill()
	}
	kept := []string{"doubt-go", "doubt-python", "child-go", "child-python"}
	for _, lock := range kept {
		testwait.Within(t, time.Minute, "the reason for "+lock, func() error {
			return f.host.Run(testhost.AsUser(t.Context(), `lockctl why "$1" | tee /dev/stderr | grep -q 'child or daemon'`, lock))
		})
	}
	f.awaitHolds(kept...)
	for _, p := range parents[2:] {
		p.input.Close()
	}
	f.awaitHolds(kept[:2]...)
}

func TestAKilledPodCostsOnlyTheGraceTime(t *testing.T) {
	f := newTieFarm(t, 1)
	if f == nil {
		return
	}
	const job = ` --failover 1h -- sh -c 'echo held; exec cat'`
	pod := func(script string) *deskProgram {
		return startDeskProgram(rootShell(t, f.host), `exec unshare -pf --kill-child --mount-proc sh -c "$1"`, script)
	}
	// Only the end of the first process is known to kill the job.
	first, second := pod("exec lockersh --lock first"+job), pod("lockersh --lock second"+job+"; exit")
	second.kill()
	first.kill()
	f.passGrace()
	f.awaitHolds("second")
}

// Each proxy closes its connections to the server in order when it is killed.
func TestHoldersBehindProxiesKeepTheirLocks(t *testing.T) {
	root := cmp.Or(os.Getenv(proxiesEnv), "/")
	nginx, pasta := filepath.Join(root, "usr/sbin/nginx"), filepath.Join(root, "usr/bin/pasta")
	for _, program := range []string{nginx, pasta, "socat", "/usr/sbin/sshd", "slirp4netns"} {
		testenv.NeedProgram(t, program)
	}
	f := newTieFarm(t, 1)
	if f == nil {
		return
	}
	f.startSSH()
	server := f.servers[0].Host
	f.asRoot(f.host, `ip route add default via "$1"; printf '%s\n' "load_module $2/usr/lib/nginx/modules/ngx_stream_module.so;" \
		"daemon off; master_process off; pid /run/nginx.pid; events {} stream { server { listen 127.0.0.1:2001; proxy_pass $1:1751; } }" >/run/nginx.conf`, server, root)
	const box = `touch /run/$box; unshare --net=/run/$box ip link set lo up; `
	var locks []string
	var proxies []*deskProgram
	for _, c := range []struct{ name, proxy, port string }{
		{"nginx", nginx + " -c /run/nginx.conf -e stderr", "2001"},
		{"socat", "socat TCP-LISTEN:2002,bind=127.0.0.1,fork TCP:$1:1751", "2002"},
		{"ssh", "setpriv --reuid nobody ssh -N -L 127.0.0.1:2003:$1:1751 web1", "2003"},
		{"slirp4netns", "slirp4netns --configure --netns-type=path /run/$box tap0 >/dev/null 2>&1", ""},
		{"pasta", pasta + " -f -q --config-net --no-map-gw --runas 0 -t none -u none -T none -U none --netns /run/$box", ""},
	} {
		prepare, enter, ready := "", "env IPCLOCKER_HOST=127.0.0.1:"+c.port, "ss -Hltn sport "+c.port
		if c.port == "" {
			prepare, enter = "box="+c.name+"; "+box, "nsenter --net=/run/"+c.name
			ready = enter + " ip -4 route show default"
		}
		sh := rootShell(t, f.host)
		sh.attr.Setpgid = true
		proxies = append(proxies, startDeskProgram(sh, prepare+"echo; exec "+c.proxy, server))
		f.asRoot(f.host, `until `+ready+` | grep -q .; do sleep 0.05; done`)
		for language, path := range f.services {
			for _, fate := range []string{"stopped", "cut"} {
				lock := strings.Join([]string{c.name, language, fate}, "-")
				p := startDeskProgram(rootShell(t, f.host), `exec `+enter+` setpriv --reuid nobody "$@"`, path, "idle", lock)
				if locks = append(locks, lock); fate == "stopped" {
					must(t, p.Process.Signal(syscall.SIGSTOP))
				}
			}
		}
	}
	for _, p := range proxies {
		must(t, syscall.Kill(-p.Process.Pid, syscall.SIGKILL))
		<-p.done()
	}
	f.passGrace()
	f.passGrace()
	f.awaitHolds(locks...)
}

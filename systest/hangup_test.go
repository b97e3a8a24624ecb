package systest

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testjob"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

// shortHangups saves the tests most of the time that a cluster gives a holder to return.
var shortHangups = []string{"--hangup-grace", "1s"}

// buildHolders builds the programs that jobFarm.installHolders needs.
var buildHolders = sync.OnceValue(func() error {
	return testenv.Build(filepath.Dir(lockerd), "../internal/test/refuse", "./testdata/holders/goholder")
})

func (f *jobFarm) installHolders() {
	f.install(lockctl, filepath.Dir(lockerd)+"/goholder", "testdata/holders/holder.py", "../client/python/lockerd.py", "testdata/holders/old-client")
}

// Each trouble hits the libraries on a host of its own, which has no node.
func TestOnlyItsEndFreesTheLockOfAProgramOnADesk(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	if os.Getenv(insideEnv) == "" {
		must(t, buildHolders())
	}
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	troubles, programs := []string{"stopped", "deaf", "mute", "cut"}, []string{"goholder", "holder.py"}
	var locks []string
	for _, trouble := range troubles {
		for _, program := range programs {
			locks = append(locks, trouble+"-"+program)
		}
	}
	f := newJobFarm(t, farm.Options{Servers: 1, Bare: len(troubles), Args: shortHangups}, locks...)
	f.installHolders()
	for _, host := range f.Bare[1:] {
		must(t, f.site.Mount(host))
	}
	var jobs []*testjob.Job
	for i, lock := range locks {
		f.host = f.Bare[i/len(programs)]
		jobs = append(jobs, f.startFirst(testjob.Spec{Lock: lock, Shape: testjob.Shape{Workers: 1}, Holder: "exec " + programs[i%len(programs)]}))
	}
	for _, j := range jobs {
		awaitWorkers(t, j)
	}
	server := f.servers[0]
	held := func(j *testjob.Job) bool { return must1(server.API().Why(t.Context(), j.Lock, ""))(t).Holds > 0 }
	wantHeld := func(after string, wait time.Duration) {
		time.Sleep(wait)
		for _, j := range jobs {
			if !held(j) {
				t.Fatalf("%s is free after %s, but its holder lives", j.Lock, after)
			}
		}
	}

	var deaf []byte
	must(t, f.Bare[1].Within(func() (err error) {
		deaf, err = testhost.AsRoot(t.Context(), "hostname -I").Output()
		return err
	}))
	set := func(signal syscall.Signal, route string, link func(*testhost.Host) error) {
		for _, j := range jobs[:len(programs)] {
			must(t, j.Signal(signal, testjob.Lockersh))
		}
		f.asRoot(server.Machine, `ip route $1 blackhole $2`, route, strings.Fields(string(deaf))[0])
		f.asRoot(f.Bare[2], `ip route $1 blackhole $2`, route, server.Host)
		must(t, link(f.Bare[3]))
	}
	set(syscall.SIGSTOP, "add", f.Cut)
	wantHeld("the trouble", 12*time.Second) // a client gives its connection up after 8 s
	set(syscall.SIGCONT, "del", f.Heal)
	stopAndStart(t, server)
	wantHeld("a restart of the server", 2*time.Second)

	// A holder leaves evidence once it has a tie again, which is the only connection with its segment size.
	for i, j := range jobs {
		must(t, f.Bare[i/len(programs)].Run(j.Shell(`timeout 60 sh -c 'until ss -HOtnip state established | grep -Eq "pid=$(cat worker1),.* advmss:(1111|1099) .* lastrcv:([3-9]|[0-9]{2,})[0-9]{2} "; do sleep 0.1; done'`)))
		killHolder(f, j)
	}
	for _, j := range jobs {
		testwait.Within(t, time.Minute, j.Lock+" to be free", isTrue(func() bool { return !held(j) }))
	}
}

// There is one holder for each server, so the leader has to ask the others.
const connectedHolders = `
import lockerd, os, subprocess, sys, time
def run(line): return subprocess.run(line, shell=True, stdout=subprocess.PIPE, text=True).stdout
locks = [lockerd.Lock(f"tied{i}", servers=server) for i, server in enumerate(sys.argv[1:])]
for lock in locks: lock.acquire()
run(f"lockersh --lock loose --for {os.getpid()} --hold 1h")
while "unwatched" not in run("lockctl why loose") or "unwatched holds: 1)" not in run("lockctl status"): time.sleep(0.5)
`

func TestAConnectedProgramOnADeskIsNotUnwatched(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Servers: 3, Bare: 1, Init: true})
	script := "cat >lockerd.py; exec python3 -c '" + connectedHolders + "' 2>&1"
	for _, n := range f.Nodes {
		script += " " + n.Client()
	}
	c := testhost.AsUser(limited(t, time.Minute), `cd "$(mktemp -d)"; `+script)
	c.Stdin = strings.NewReader(string(must1(os.ReadFile("../client/python/lockerd.py"))(t)))
	must(t, f.Bare[0].Run(c))
}

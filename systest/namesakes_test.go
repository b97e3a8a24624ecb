package systest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/systest/farm"
)

// namesakePrelude is sourced by the scripts below. "pod NAME SCRIPT" runs a script in a new container, in which
// the first child gets the pid $FIRST.
const namesakePrelude = `
await() { until [ -e "$1" ]; do sleep 0.05; done; }
pod() { unshare -upf --kill-child --mount-proc sh -c '. ./prelude; hostname "$0"
	echo $((${FIRST:-2} - 1)) >/proc/sys/kernel/ns_last_pid; sh -c ". ./prelude; $1"; exit' "$@"; }
away() { unshare -u sh -c 'hostname elsewhere; exec "$@"' - "$@"; }
pywait() { python3 -c 'import lockerd, sys
try: lockerd.wait(sys.argv[2], timeout=float(sys.argv[1]))
except TimeoutError: sys.exit(75)' "$@"; }
`

// namesakeScene is a node in the host's own pid namespace.
func namesakeScene(t *testing.T) hostScene {
	testenv.NeedRoot(t, "it needs new namespaces")
	if !ident.ParseBoot(pidprobe.Here()).OnHost() {
		t.Skip("only a node outside all containers watches them")
	}
	s := hostScene{t, start(t, farm.Options{Args: []string{"--pidstat-port", "0"}}), t.TempDir()}
	clients, err := filepath.Abs("../client")
	must(t, err)
	variables := fmt.Sprintf("export PYTHONDONTWRITEBYTECODE=1 PYTHONPATH='%s/python' CLIENTS='%[1]s' HOST=%s", clients, client.FQDN())
	must(t, os.WriteFile(filepath.Join(s.dir, "prelude"), []byte(variables+namesakePrelude), 0o644))
	awaitLatestFormat(t, s.Farm)
	s.soon("lockctl hosts", "connected")
	return s
}

// background runs a script until it ends, or the test does.
func (s hostScene) background(script string) {
	sh := s.shell()
	sh.attr.Setpgid = true
	sh.start(". ./prelude; " + script)
}

func TestHoldersInATimeNamespaceKeepTheirLocks(t *testing.T) {
	if out, err := exec.Command("unshare", "-Tf", "true").CombinedOutput(); err != nil {
		t.Skipf("needs a time namespace: %s", out)
	}
	s := namesakeScene(t)
	const shifted = "unshare -Tf --boottime 1000 "
	for lock, holder := range map[string]string{
		"go":     `lockersh --lock go sleep 1000`,
		"python": `python3 -c 'import lockerd, time; lock = lockerd.Lock("python"); lock.acquire(); time.sleep(1000)'`,
		"shell":  `sh -c '. "$CLIENTS/shell/lockerd.sh"; lockerd_lock shell && sleep 1000'`,
	} {
		s.background(shifted + holder)
		s.soon("lockctl why "+lock, "is held")
		s.now(`set -- $(lockctl locks --json `+lock+` | sed -nE 's/.*"(pid|birth)": "?([0-9]+).*/\2/p')
			test "$2" = "$(sed 's/.*) //' /proc/$1/stat | cut -d' ' -f20)"`, "^exit 0")
	}

	// A client of an earlier release names the start time that it reads.
	s.background(shifted + `sh -c 'cut -d" " -f1,22 /proc/$$/stat >named.new; mv named.new named; until [ -e end ]; do sleep 0.05; done'`)
	s.soon("cat named", "exit 0")
	named, err := os.ReadFile(filepath.Join(s.dir, "named"))
	must(t, err)
	pid, began, _ := strings.Cut(strings.TrimSpace(string(named)), " ")
	for lock, terms := range map[string]string{"old": "", "failing": "failover 8\n"} {
		w := hello(t, s.Nodes[0].Client())
		must(t, w.send("user old\nlocks %s\n%stimeout 0\nautounlock 1\nhostname h\npid %s\nstart %s\nboot %s\nLOCK\n\n", lock, terms, pid, began, pidprobe.Here()))
		must(t, w.grant("old", grantTime))
	}
	s.now("lockersh --quiet --lock failing --timeout 60 true; lockctl history failing", "fail.?over|failed over") // nobody vouches for it
	s.now("lockctl why old", "node .* cannot tell whether process "+pid+" lives: it runs in a time namespace.*lockctl break")
	s.soon("touch end; lockctl why old", "is not held")
}

func TestContainersAreToldApartAndCountForTheirHost(t *testing.T) {
	s := namesakeScene(t)
	for _, name := range []string{"a", "b"} {
		s.background(fmt.Sprintf(`pod pod 'lockersh --lock pool --slots 2 --for $$ --reason %s; await release-%[1]s
			lockersh --lock pool --release; lockersh --lock pool --release; echo $? >released-%[1]s; sleep 1000'`, name))
	}
	s.soon(". ./prelude; lockctl locks --host $HOST | grep -c pod:2", "^2\n")
	s.now(". ./prelude; lockctl drain $HOST", "Still held: 2")
	s.now(". ./prelude; pod third 'lockersh --try --lock other true'", "drained.*exit 75")
	s.soon("touch release-a; cat released-a", "^76\n")
	s.now("lockctl why pool", "1 of 2 slots.*: b\n")
	s.now(". ./prelude; lockctl break --now --host $HOST", "Broken: pool")
	s.soon(". ./prelude; lockctl history --host $HOST | grep -c ' pod '", "^2\n")
}

func TestBarrierKeepsThePidsOfContainersAndTheirHostApart(t *testing.T) {
	s := namesakeScene(t)
	gone := sleeper(t, s.Nodes[0])
	gone.kill()
	for _, name := range []string{"$HOST", "pod"} {
		s.background(fmt.Sprintf(`FIRST=%d pod %s 'lockersh --lock "$(hostname)" --for $$; await end'`, gone.id.PID, name))
		s.soon(". ./prelude; lockctl why "+name, "is held")
		s.background(fmt.Sprintf("away pidwatch --debug --wait %s:%d 2>>found; echo $? >>opened", name, gone.id.PID))
	}
	s.soon("grep -c . found; cat opened", "^2\n.*No such file")
	s.soon("touch end; cat opened", "^0\n0\n")

	// Now the barrier runs in a container with the host's name. In the second case, that has the pid too.
	job := sleeper(t, s.Nodes[0])
	ask := func(first int32, want string) {
		t.Helper()
		for _, wait := range []string{"pidwatch --wait --timeout 1", "pywait 1"} {
			s.now(fmt.Sprintf(". ./prelude; FIRST=%d pod $HOST 'sleep 0.5 & %s $HOST:%d'", first, wait, job.id.PID), want)
		}
	}
	ask(2, "exit 75")
	ask(job.id.PID-1, "exit 75")
	job.kill()
	ask(2, "^exit 0")
	s.now(". ./prelude; pod own 'sleep 0.5 & pidwatch --wait --timeout 30 own:$! && pywait 30 own:$!'", "^exit 0")
}

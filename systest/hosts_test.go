package systest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/systest/farm"
)

const fenceDummy = "/usr/sbin/fence_dummy"

// hostScene is a farm with a directory for shell commands. The commands use the first server.
type hostScene struct {
	*testing.T
	*farm.Farm
	dir string
}

func (s hostScene) shell() shell {
	n := s.Nodes[0]
	env := append(farm.Environ(), "PATH="+filepath.Dir(lockctl)+":"+os.Getenv("PATH"),
		"IPCLOCKER_HOST="+n.Client(), "LOCKERD_HTTP="+n.HTTP(), "LOCKERD_ADMIN="+n.Admin())
	return shell{t: s.T, dir: s.dir, env: env, limit: 3 * time.Minute}
}

// job runs lockersh on a host. Its output and its exit status go to a file with the given name.
func (s hostScene) job(h *testhost.Host, name, args string) {
	s.shell().on(h).script(fmt.Sprintf("exec >%s 2>&1; lockersh %s; echo status $?", name, args)).startRedirected(name)
}

// now runs a script, whose output gets the last line "exit STATUS". A dot in the pattern also matches a newline.
func (s hostScene) now(script, pattern string) {
	s.Helper()
	s.shell().run(script+"; echo exit $?").expect(0, "(?s)"+pattern)
}

// soon is like now, but repeats the script until the pattern matches.
func (s hostScene) soon(script, pattern string) {
	s.Helper()
	s.shell().until(testwait.Pace{Limit: time.Minute}, "sleep 0.2; "+script+"; echo exit $?", "(?s)"+pattern)
}

func TestHostsThatDie(t *testing.T) {
	var all sync.WaitGroup // the cases mostly wait
	for name, run := range map[string]func(*testing.T){"forget": forgetSilentHosts, "power-off": switchOffSilentHost, "clone": rebootAndClone} {
		all.Go(func() { t.Run(name, run) })
	}
	all.Wait()
}

// One host with a node is cut off, and one without a node loses power. A third one keeps its job.
func forgetSilentHosts(t *testing.T) {
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	s := hostScene{t, start(t, farm.Options{Machines: true, Agents: 2, Bare: 2}), t.TempDir()}
	awaitLatestFormat(t, s.Farm)
	lost, other := s.Nodes[1], s.Nodes[2]
	s.job(lost.Machine, "old", "--dhost "+lost.Client()+" --lock lic --slots 2 'echo runs; sleep 170'")
	s.job(s.Bare[0], "healthy", "--dhost "+other.Client()+" --lock lic --slots 2 'echo runs; sleep 170'")
	s.job(s.Bare[1], "pod", "--lock cron --once 1s 'echo runs; sleep 170'")
	s.soon("cat old healthy pod", "(runs\n){3}")
	s.job(other.Machine, "next", "--lock lic --slots 2 true")
	s.now("lockctl forget a1", "still answers.*exit 1")
	must(t, lost.Cut())
	s.Bare[1].PowerOff()
	s.now("lockctl forget b1", "still answers.*exit 1")

	s.soon("lockctl hosts", `a1.test +\S+ +silent +\S+ ago +1 .*a2.test +\S+ +connected .*b1.test +\S+ +unwatched .*b2.test +\S+ +silent`)
	for _, view := range []string{"locks", "locks --host A1", "why lic", "runs lic", "status", "status --addr " + other.HTTP()} {
		s.now("lockctl "+view, "silent.*lockctl forget a1.test")
	}
	s.now("curl -s --noproxy '*' http://$LOCKERD_HTTP/metrics", "holds_silent 2.*holds_unwatched 1")
	s.now("lockersh --lock cron --once 1s --try --busy-status 0 --quiet true", "not run: .*forget b2.test\nexit 0")
	s.soon("cat next", "waiting: .*forget a1.test")

	s.now("lockctl forget a1 --dry-run; lockctl locks --host a1", "lic .*Would forget.*lic ")
	s.now("lockctl forget a1 --admin "+other.Admin(), `Forgotten: a1 \(holds: 1.*exit 0`)
	s.now("lockctl forget b2.test; lockctl forget b2.test; lockctl status", "Forgotten.*no holds.*\nHealthy")
	s.soon("cat next", "status 0")
	must(t, lost.Heal())
	s.soon("cat old", "lost the lock.*status 76")
	s.now("cat healthy", "^runs\nexit")
}

func switchOffSilentHost(t *testing.T) {
	if _, err := os.Stat(fenceDummy); err != nil && os.Getenv("LOCKERD_REQUIRE_INTERPRETERS") == "" {
		t.Skip("the package fence-agents is not installed")
	}
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	dir := t.TempDir()
	program := filepath.Join(dir, "power-off")
	must(t, os.WriteFile(program, []byte("#!/bin/sh\ncd "+dir+"\n{ tee input; cat device; } | "+fenceDummy+"\n"), 0o700))
	s := hostScene{t, start(t, farm.Options{Machines: true, Servers: 3, Args: []string{"--power-off-command", program, "--power-off-after", "2s"}}), dir}
	s.now("printf on >power; { echo type=fail; echo power_timeout=1; } >device", "exit 0")

	// The leader's own host is lost, so the next leader must know it from the table.
	lost := leader(t, s.Farm)
	s.Nodes = append(s.Followers(lost), lost)
	s.job(lost.Machine, "old", "--lock db 'echo runs; sleep 170'")
	s.soon("cat old; lockctl hosts", "runs(.*connected){3}")
	s.job(s.Nodes[0].Machine, "next", "--quiet --lock db cat power")
	must(t, lost.Cut())
	s.soon("lockctl status", "the power-off command has failed")
	s.now("cat next; echo status_file=power >new; mv new device", "^exit 0")
	s.soon("cat next input", "^offstatus 0\naction=off\nnodename="+lost.Hostname())
}

// The holder is a client of IPC::Locker, which names no boot.
func rebootAndClone(t *testing.T) {
	dir := t.TempDir()
	worker := func(name string) []string {
		if name == "n1" {
			return nil
		}
		return []string{"unshare", "-rmu", "sh", "-ec", `r=/proc/sys/kernel/random; cat $r/uuid >"$0"; mount --bind "$0" $r/boot_id
			echo 7 >"$0.id"; mount --bind "$0.id" /etc/machine-id; hostname worker.test; exec "$@"`, filepath.Join(dir, name)}
	}
	if out, err := exec.Command("env", append(worker("probe"), "true")...).CombinedOutput(); err != nil || !strings.HasSuffix(pidprobe.Here(), "/4026531836") {
		t.Skipf("needs the host's own pid namespace, and a mount namespace: %v: %s", err, out)
	}
	s := hostScene{t, start(t, farm.Options{Agents: 2, Wrap: worker}), dir}
	awaitLatestFormat(t, s.Farm)
	original, clone := s.Nodes[1], s.Nodes[2]
	clone.Kill()
	reboot := func(n *farm.Node) {
		n.Kill()
		must(t, n.Start())
		must(t, n.AwaitReady(limited(t, time.Minute)))
	}
	job := sleeper(t, original)
	hold := func() {
		w := connect(t, original.Client())
		must(t, w.send("user perl\nlocks db\nblock 0\ntimeout 0\nautounlock 1\npid %d\nhostname worker.test\nLOCK\n\n", job.id.PID))
		must(t, w.grant("perl", grantTime))
	}
	reboot(original) // the first boot may count as cloned
	hold()
	reboot(original)
	s.soon("lockctl locks", "Nothing is held")

	hold()
	s.now(fmt.Sprintf("cp %s/agent.json %s/", original.DataDir(), clone.DataDir()), "^exit 0")
	reboot(clone)
	s.now("lockctl forget worker", "none of them is silent") // the original has spoken since the clone's start
	original.Kill()
	job.kill() // a real clone would not find the process either
	s.soon("lockctl locks", "db +perl .*silent")
	s.now("lockctl forget worker", "db +perl .*exit 0")
}

func TestBreakAsksAndChoosesByHost(t *testing.T) {
	s := hostScene{t, start(t, farm.Options{Args: []string{"--pidstat-port", "0"}}), t.TempDir()}
	for _, host := range []string{"h1", "h2", "h3"} {
		w := hello(t, s.Nodes[0].Client())
		must(t, w.send("user %s\nhostname %[1]s.test\npid 1\nlocks lic\nmode shared\nLOCK\n\n", host))
		must(t, w.grant(host, grantTime))
	}
	s.now("lockctl break --host h4 lic", "no such hold.*exit 1")
	s.now("lockctl break --host '' lic", "exit 64")
	s.now("lockctl break --host h1", "stays held.*--now.*exit 1")
	s.now("lockctl break --now --host h1", "^Broken: lic, held by h1\nexit 0")
	s.now("echo | script -qec 'lockctl break lic' /dev/null", "h2.*h3.*these 2 holds.*nothing was broken.*exit 1")
	s.now("echo y | script -qec 'lockctl break --now lic' /dev/null", "held by h2 h3.*exit 0")
}

// The second connection takes the hold's notices over, and a third one releases the hold.
func TestHoldersLearnOfAReleaseElsewhere(t *testing.T) {
	addr := start(t, farm.Options{}).Nodes[0].Client()
	first, second := hello(t, addr), hello(t, addr)
	must(t, first.lock("ann", "db", grantTime))
	must(t, second.lock("ann", "db", grantTime))
	must(t, connect(t, addr).unlock("ann", "db", grantTime))
	for _, w := range []*wire{second, first} {
		testwait.Within(t, grantTime, "the line lost", func() error {
			must(t, w.send("PING\n"))
			if got := must1(w.lines(1, grantTime))(t); got[0] != "lost 1 owner" {
				return fmt.Errorf("got %q", got)
			}
			return nil
		})
	}
}

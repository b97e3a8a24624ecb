package systest

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/systest/farm"
)

const (
	// lease is the tests' lease. The shepherd must kill everything within a tenth of the lease. On a busy
	// machine, 0.2 s has been too short for that.
	lease = 5 * time.Second
	// maxTakeover is the longest time from the end of the lease until the next client has the
	// lock. lockersh may have renewed the lease just before the fault, and the cluster checks
	// leases only now and then. On an idle machine this takes 3 s.
	maxTakeover = 10 * time.Second
	// electionTime is the extra time if a new leader has to be elected.
	electionTime = 5 * time.Second
)

// family lists the processes that run under a lock. The command is a shell that starts them. They
// ignore SIGTERM, SIGHUP and SIGINT, and each is hard to find in its own way.
var family = members{
	"session":    `setsid -f "$B" alive "$D/session" 60s`,         // also an orphan
	"unmarked":   `setsid -f env -i "$B" alive "$D/unmarked" 60s`, // has an empty environment
	"closed":     `setsid -f "$B" alive "$D/closed" 60s bare`,     // has no descriptors open
	"orphan":     `( "$B" alive "$D/orphan" 60s & )`,
	"grandchild": `( "$B" alive "$D/grandchild" 60s; : ) &`,
	"child":      `"$B" alive "$D/child" 60s &`,
}

// untraceable lists processes that close all inherited descriptors, so that the cluster cannot see
// that they belong to the lock.
var untraceable = members{
	"closed": `setsid -f "$B" alive "$D/closed" 60s bare`,
	"second": `"$B" alive "$D/second" 60s bare &`,
}

// members maps the name of a process to the shell line that starts it.
type members map[string]string

func (m members) script() string {
	lines := []string{"B=$1 D=$2"}
	for _, name := range slices.Sorted(maps.Keys(m)) {
		lines = append(lines, m[name])
	}
	return strings.Join(append(lines, "wait"), "\n")
}

// TestCommandDiesBeforeItsLeaseEnds: everything that the command has started must be dead
// before another client gets the lock. The other client must get it, even if lockersh cannot
// renew the lease, is stopped, or is killed.
func TestCommandDiesBeforeItsLeaseEnds(t *testing.T) {
	// The test and lockersh both read the whole process table, and the test times that. A pid
	// namespace hides the other processes of the machine, which may be thousands.
	if !inside(t, syscall.CLONE_NEWNET|syscall.CLONE_NEWNS|syscall.CLONE_NEWPID) {
		return
	}
	ownProc(t)
	beat(t)
	f := start(t, farm.Options{Servers: 3, Agents: 1, Hosts: true})
	lead := leader(t, f)
	followers := f.Followers(lead)
	cut, other, stopped := followers[0], followers[1], f.Nodes[3] // an agent
	// All these nodes see the same processes, unlike nodes on real hosts. So if a node is cut
	// off or stopped, the processes of its holder must be hidden from the other nodes.
	// leaseTest.alone hides them.
	t.Run("group", func(t *testing.T) {
		for _, c := range []leaseTest{
			{name: "host_cut", on: cut, waits: other, alone: true, act: func(*holder) error { return cut.Cut() }, code: 76, says: "lost the lock"},
			{name: "node_stopped", on: stopped, waits: lead, alone: true, act: func(*holder) error { return stopped.Signal(syscall.SIGSTOP) }, code: 76, says: "lost the lock"},
			{name: "lockersh_stopped", on: other, waits: lead, act: func(h *holder) error { return h.Process.Signal(syscall.SIGSTOP) }},
			{name: "lockersh_stopped_unseen", on: lead, waits: other, alone: true, act: func(h *holder) error { return syscall.Kill(h.pid, syscall.SIGSTOP) }},
			{name: "lockersh_killed", on: other, waits: lead, act: func(h *holder) error { return h.Process.Kill() }, code: 137},
			{name: "shepherd_killed", on: other, waits: lead, act: killShepherd, code: 137},
			{name: "lockersh_stopped_untraceable", on: other, waits: lead, of: untraceable, act: func(h *holder) error { return h.Process.Signal(syscall.SIGSTOP) }},
			{name: "lockersh_killed_untraceable", on: other, waits: lead, of: untraceable, act: func(h *holder) error { return h.Process.Kill() }, code: 137},
			{name: "shepherd_killed_untraceable", on: other, waits: lead, of: untraceable, act: killShepherd, code: 137},
		} {
			t.Run(c.name, func(t *testing.T) {
				t.Parallel()
				c.run(t)
			})
		}
	})
	must(t, stopped.Signal(syscall.SIGCONT))
	must(t, cut.Heal())
	ready(t, f)
	// This case runs alone, because it cuts off the leader. Leases do not run while there is no
	// leader, so the election would delay any case that ran in parallel.
	lead = leader(t, f)
	c := leaseTest{
		name: "leader_cut", on: lead, waits: stopped, alone: true, elects: true,
		act: func(*holder) error { return lead.Cut() }, code: 76, says: "lost the lock",
	}
	t.Run(c.name, c.run)
}

// TestNoCommandOutlivesAKilledLockersh kills lockersh at moments around the grant and the start
// of the command. When the next command begins, the first command and its descendants must be
// dead, and they must not start later.
func TestNoCommandOutlivesAKilledLockersh(t *testing.T) {
	const kills = 30
	f := start(t, farm.Options{Servers: 3})
	for _, c := range []struct {
		name   string
		queued bool // lockersh waits behind another holder, and the next client waits behind lockersh
		lease  bool
	}{
		{"from_its_start", false, false},
		{"from_the_release", true, false},
		{"from_the_release_with_a_lease", true, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			begun, least := 0, time.Duration(math.MaxInt64)
			var span time.Duration // time from the start until the command runs, and a little more
			for i := range kills {
				at, lock, dir := f.Nodes[i%3], fmt.Sprintf("%s%d-%d", c.name, i, os.Getpid()), t.TempDir()
				args := []string{lockersh, "--dhost", at.Host, "--port", fmt.Sprint(at.Port), "--lock", lock}
				// The script's child must end by itself, since without a lease nothing kills it.
				script := `setsid -f "$1" alive "$2/session" 0.1s; exec "$1" alive "$2/command" 60s`
				if c.lease {
					args = append(args, "--lease", lease.String())
					script = `setsid -f "$1" alive "$2/closed" 60s bare; ` + script
				}
				args = append(args, "--", "sh", "-c", script, "sh", beat(t), dir)

				var n *next
				kill := func(sh *command, from time.Duration) {
					if i == 0 {
						testwait.Within(t, grantTime, "the command to start", func() error {
							_, err := os.Stat(filepath.Join(dir, "command"))
							return err
						})
						span = max(30*time.Millisecond, 3*(bootTime(t)-from)/2)
					} else {
						time.Sleep(from + span*time.Duration(i-1)/(kills-2) - bootTime(t))
					}
					sh.kill()
				}
				if c.queued {
					first := hello(t, at.Client())
					must(t, first.lock("first", lock, grantTime))
					sh := startProgram(t, at, args...)
					awaitWaiters(t, at, lock, 1)
					n = startNext(t, f.Nodes[(i+1)%3], lock, dir)
					awaitWaiters(t, at, lock, 2)
					from := bootTime(t)
					must(t, first.unlock("first", lock, grantTime))
					kill(sh, from)
				} else {
					from := bootTime(t)
					kill(startProgram(t, at, args...), from)
					n = startNext(t, f.Nodes[(i+1)%3], lock, dir)
				}
				if margin := n.margin(t, dir, n.began(t)); margin < math.MaxInt64 {
					begun, least = begun+1, min(least, margin)
				}
			}
			t.Logf("%d of %d commands had begun; lockersh was killed within %v; the next command began at least %v after the last sign of life", begun, kills, span, least)
			if begun == kills {
				t.Error("all commands had begun before the kill, want some kills before that")
			}
		})
	}
}

// leaseTest is one way to lose a lock with a lease.
type leaseTest struct {
	name  string
	on    *farm.Node // node of the holder
	waits *farm.Node // node of the next client, which waits for the lock
	// alone hides the holder's processes from all nodes. Then only the lease counts, as on a
	// host that is down.
	alone  bool
	of     members             // processes that the command starts; nil means family
	act    func(*holder) error // the fault
	code   int                 // expected exit status of lockersh; 0 if it does not end by itself
	says   string              // expected output of lockersh
	elects bool                // the fault makes an election necessary
}

func (c leaseTest) run(t *testing.T) {
	lock := fmt.Sprintf("%s-%d", c.name, os.Getpid())
	h := startFamily(t, c, lock)
	n := startNext(t, c.waits, lock, h.dir)
	awaitWaiters(t, c.waits, lock, 1)
	acted := bootTime(t)
	must(t, c.act(h))
	began := n.began(t)
	bound := lease + maxTakeover
	if c.elects {
		bound += electionTime
	}
	if took := began - acted; took > bound {
		t.Errorf("the next command began after %v, want at most %v", took, bound)
	}
	margin := n.margin(t, h.dir, began)
	t.Logf("%s: the next command began %v after the fault, and %v after the last sign of life", c.name, began-acted, margin)
	if c.code == 0 {
		return
	}
	err := h.Wait()
	if code := farm.ExitCode(h.ProcessState); code != c.code || !strings.Contains(h.log.String(), c.says) {
		t.Errorf("lockersh ended with %v and the output %q; want status %d and %q", err, h.log.String(), c.code, c.says)
	}
}

// holder is a lockersh whose command has started the processes of a family.
type holder struct {
	*command
	lock string
	dir  string // where these processes record their signs of life
	pid  int    // lockersh's pid; lockersh may be a descendant of unshare
}

func startFamily(t *testing.T, c leaseTest, lock string) *holder {
	t.Helper()
	if c.of == nil {
		c.of = family
	}
	h := &holder{lock: lock, dir: t.TempDir()}
	args := []string{
		lockersh, "--dhost", c.on.Host, "--port", fmt.Sprint(c.on.Port), "--lease", lease.String(), "--lock", lock,
		"--", "sh", "-c", c.of.script(), "sh", beat(t), h.dir,
	}
	if c.alone {
		// The shell becomes the parent of orphans, as init does. A node recognizes processes
		// of its own host by the boot id, so give the holder another boot id.
		bootID := filepath.Join(t.TempDir(), "boot_id")
		must(t, os.WriteFile(bootID, []byte("00000000-0000-4000-8000-000000000000\n"), 0o644))
		args = append([]string{
			"unshare", "--pid", "--fork", "--mount-proc", "--kill-child", "sh", "-c",
			`mount --bind "$0" /proc/sys/kernel/random/boot_id && "$@"; exit $?`, bootID,
		}, args...)
	}
	h.command = startProgram(t, c.on, args...)
	testwait.Within(t, grantTime, "the command and its processes to start", func() error {
		for name := range c.of {
			if _, err := os.Stat(filepath.Join(h.dir, name)); err != nil {
				return fmt.Errorf("%w: lockersh says %q", err, h.log.String())
			}
		}
		return nil
	})
	h.pid = find(t, lockersh, lock)
	return h
}

// startProgram starts a program on the host of a node.
func startProgram(t *testing.T, at *farm.Node, args ...string) *command {
	t.Helper()
	p := exec.Command(args[0], args[1:]...)
	p.Env = farm.Environ()
	p.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	p.WaitDelay = drain
	sh := &command{process: &process{Cmd: p}}
	p.Stdout, p.Stderr = &sh.log, &sh.log
	must(t, at.Within(p.Start))
	t.Cleanup(sh.kill)
	return sh
}

func killShepherd(h *holder) error {
	for _, pid := range procfs.Of(h.pid).Children() {
		if procfs.Of(pid).Argv0() == procfs.ShepherdName {
			return syscall.Kill(pid, syscall.SIGKILL)
		}
	}
	return fmt.Errorf("lockersh %d has no shepherd", h.pid)
}

func find(t *testing.T, name, text string) int {
	t.Helper()
	pid, err := search(name, text)
	must(t, err)
	return pid
}

// search returns the pid of the only process with that name and with the given text in its
// arguments.
func search(name, text string) (pid int, err error) {
	files, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		return 0, err
	}
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err != nil || !strings.HasPrefix(string(b), name+"\x00") || !strings.Contains(string(b), text) {
			continue
		}
		if pid != 0 {
			return 0, fmt.Errorf("two processes %s have the argument %s, want one", name, text)
		}
		pid, err = strconv.Atoi(filepath.Base(filepath.Dir(file)))
		if err != nil {
			return 0, err
		}
	}
	if pid == 0 {
		return 0, fmt.Errorf("no process %s has the argument %s", name, text)
	}
	return pid, nil
}

// next is a lockersh that waits for the lock. Its command then checks which processes are
// alive.
type next struct {
	*command
	alive []string // processes of the family that were alive when it began
}

// stay is how long the next command runs, so that processes that start too late can show up.
const stay = 50 * time.Millisecond

func startNext(t *testing.T, at *farm.Node, lock, dir string) *next {
	t.Helper()
	n := &next{command: startProgram(t, at, lockersh, "--dhost", at.Host, "--port", fmt.Sprint(at.Port), "--lock", lock,
		"--", beat(t), "next", dir, stay.String())}
	return n
}

func awaitWaiters(t *testing.T, at *farm.Node, lock string, many int) {
	t.Helper()
	testwait.Within(t, grantTime, fmt.Sprintf("%d waiters for %s", many, lock), func() error {
		text, err := ask(at.Client(), "proto 2\nHOLDS", grantTime)
		if err != nil {
			return err
		}
		found := 0
		for line := range strings.Lines(text) {
			if strings.HasPrefix(line, "waiter ") && strings.Contains(line, `"`+lock+`"`) {
				found++
			}
		}
		if found != many {
			return fmt.Errorf("%d waiters in %q", found, text)
		}
		return nil
	})
}

// began waits until the next command has ended, and returns the time at which it began. The
// exit status of its lockersh does not matter here.
func (n *next) began(t *testing.T) (at time.Duration) {
	t.Helper()
	timer := time.AfterFunc(lease+maxTakeover+electionTime+grantTime, func() { _ = n.Process.Kill() })
	err := n.Wait()
	timer.Stop()
	for line := range strings.Lines(n.log.String()) {
		word, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		switch word {
		case "began":
			ns, err := strconv.ParseInt(rest, 10, 64)
			must(t, err)
			at = time.Duration(ns)
		case "alive":
			n.alive = append(n.alive, rest)
		case "beat:":
			t.Errorf("the next command reports %q", line)
		}
	}
	if at == 0 {
		t.Fatalf("the next command has not begun: %v, %q", err, n.log.String())
	}
	return at
}

// margin returns the time from the last sign of life of any process to the start of the next
// command. Without processes it returns the largest duration.
func (n *next) margin(t *testing.T, dir string, began time.Duration) time.Duration {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "*"))
	must(t, err)
	least := time.Duration(math.MaxInt64)
	for _, file := range files {
		b, err := os.ReadFile(file)
		must(t, err)
		if len(b) != 8 {
			continue // killed before its first sign of life
		}
		m := began - time.Duration(binary.NativeEndian.Uint64(b))
		if least = min(least, m); m <= 0 {
			t.Errorf("%s was alive %v after the next command had begun, want it dead before", filepath.Base(file), -m)
		}
	}
	if len(n.alive) > 0 {
		t.Errorf("alive when the next command began: %q, want none", n.alive)
	}
	return least
}

func bootTime(t *testing.T) time.Duration {
	t.Helper()
	var ts unix.Timespec
	must(t, unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts))
	return time.Duration(ts.Nano())
}

// beat builds the program in testdata/beat once, and returns its path. It has no race detector,
// so that it starts quickly.
func beat(t *testing.T) string {
	t.Helper()
	path := filepath.Join(filepath.Dir(lockerd), "beat")
	if _, err := os.Stat(path); err == nil {
		return path
	}
	must(t, testenv.Build(filepath.Dir(path), "./testdata/beat"))
	return path
}

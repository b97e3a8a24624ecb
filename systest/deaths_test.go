package systest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/host/pidfd"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/systest/farm"
)

// kernelTellsExits reports whether a pidfd has the status of a process that its parent has reaped.
func kernelTellsExits(t *testing.T) bool {
	c := exec.Command("true")
	must(t, c.Start())
	exit := pidfd.WatchExit(c.Process.Pid)
	defer exit.Close()
	must(t, c.Wait())
	return exit.Outcome(0) == pidfd.Clean
}

// Each holder has a job name, reports no status, and never releases its lock. The signal $1 ends it, unless it is 0.
var silentHolders = []struct {
	name, script string
	needsKernel  bool
}{
	{"for", `lockersh --lock db --job export --for $$ || exit 0; kill -$1 $$`, true},
	{"stdio", `rm -f in out; mkfifo in out; lockersh --lock db --job export --stdio <in >out & exec 3>in 4<out; read -r _ <&4; kill -$1 $$`, true},
	{"stdio-accepted", `rm -f in out; mkfifo in out; lockersh --lock db --job export --success-status 143 --stdio <in >out & exec 3>in 4<out; read -r _ <&4; kill -$1 $$; kill $$`, true},
	{"python", `exec python3 -B -c 'import lockerd, os, sys
lockerd.Lock("db", job="export").acquire()
os.kill(os.getpid(), int(sys.argv[1]))' $1`, false},
	{"python-once", `sleep 1; exec python3 -B -c 'import lockerd, sys
lockerd.Lock("db", once=0.5).acquire()
assert sys.argv[1] == "0"' $1`, false},
}

func TestNamedHolderWithoutAStatusFailsTheCheck(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for _, h := range silentHolders {
		t.Run(h.name, func(t *testing.T) {
			t.Parallel()
			needInterpreters(t, "python3")
			if h.needsKernel && !kernelTellsExits(t) {
				t.Skip("needs Linux 6.15")
			}
			d := newDesk(t)
			d.use(start(t, farm.Options{}).Nodes[0])
			d.env = append(d.env, "PYTHONPATH="+must1(filepath.Abs("../client/python"))(t))
			must(t, os.WriteFile(d.path("holder"), []byte(h.script), 0o600))
			const endWell = "{ sh holder 0; } 2>/dev/null || [ $? = 143 ]; " // see --success-status
			const awaitEnd = "lockersh --lock db --quiet true; "
			d.expect(1, "has ended without an exit status", endWell+awaitEnd+"lockctl jobs --check")
			d.expect(0, "OK", "lockctl dismiss db; lockctl jobs --check")
			d.expect(1, "ended without a status", "sh holder 9 || :; "+awaitEnd+"lockctl jobs --named --check")
			d.expect(0, `^[^\n]*RESULT[^\n]*\n[^\n]*ended without a status[^\n]*\n$`, "lockctl runs db --failed")
			d.expect(0, "failed: no status", "lockctl runs db")
			d.eventually(`^1\n$`, "lockctl history db --failed | grep -c 'ended without a status'")
			d.expect(1, "^NOT OK", endWell+awaitEnd+"lockctl jobs --check")
		})
	}
}

func TestNamedHolderReportsItsStatus(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for name, script := range map[string]string{
		"exec": `exec lockersh --lock db --job export --exec -- sh -c 'exit $0' $1`,
		"for":  `lockersh --lock db --job export --for $$ || exit; trap 'lockersh --lock db --release --status $?' EXIT; exit $1`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if name == "exec" && !kernelTellsExits(t) {
				t.Skip("needs Linux 6.15")
			}
			d := newDesk(t)
			d.use(start(t, farm.Options{}).Nodes[0])
			must(t, os.WriteFile(d.path("holder"), []byte(script), 0o600))
			const check = " || :; lockersh --lock db --quiet true; lockctl jobs --job export --check"
			d.expect(1, "has failed.*exit 3", "sh holder 3"+check)
			d.expect(0, "^OK", "sh holder 0"+check+" --within 1h")
		})
	}
}

func TestCheckOfAJobWithoutAStatusSaysWhatIsMissing(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	needInterpreters(t, "python3")
	d := newDesk(t)
	d.use(start(t, farm.Options{}).Nodes[0])
	d.env = append(d.env, "PYTHONPATH="+must1(filepath.Abs("../client/python"))(t))
	const run = `python3 -B -c 'import lockerd; l = lockerd.Lock("db", job="export"); l.acquire(); l.release(%s)'; lockctl jobs --lock db --job export --check`
	d.expect(1, "has ended without an exit status.*let it report one", fmt.Sprintf(run, ""))
	d.expect(0, "^OK", fmt.Sprintf(run, "status=0"))
}

// An interpreter closes its pipes, and then works for a while before it exits.
func TestCrashAfterTheEndOfTheInputIsAFailure(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	needInterpreters(t, "python3")
	if !kernelTellsExits(t) {
		t.Skip("needs Linux 6.15")
	}
	d := newDesk(t)
	d.use(start(t, farm.Options{}).Nodes[0])
	must(t, os.WriteFile(d.path("caller.py"), []byte(`import os, subprocess, sys, time
p = subprocess.Popen("lockersh --stdio --lock db --job export".split(), stdin=-1, stdout=-1)
p.stdout.readline()
p.stdin.close()
end = time.monotonic() + 0.4
exec(sys.argv[1])`), 0o600))
	const check = " || :; lockersh --lock db --quiet true; lockctl jobs --lock db --job export --check"
	d.expect(1, "has ended without an exit status", "python3 caller.py 'p.wait(); os._exit(3)'"+check)
	d.expect(1, "ended without a status", "python3 caller.py 'while time.monotonic() < end: pass\nos._exit(3)'"+check)
	d.expect(1, "has ended without an exit status", "lockctl dismiss db; python3 caller.py 'while p.poll() is None: pass'"+check)
}

// A waiter on the same host reports the end of the process while the keeper is stopped.
func TestKeeperReportsADeathAfterTheEndOfItsHold(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	t.Parallel()
	if !kernelTellsExits(t) {
		t.Skip("needs Linux 6.15")
	}
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Servers: 1, Bare: 1, Init: true})
	must(t, f.Bare[0].Run(testhost.AsUser(limited(t, time.Minute), awaitFunction+`cd "$(mktemp -d)"
		endBy() {
			rm -f held; mkfifo go
			lockersh --lock db --job export --exec -- sh -c 'touch held; read -r _ <go; kill -$0 $$' $1 & await test -e held
			keeper=$(pgrep -f '^lockersh-keeper'); kill -STOP $keeper || exit
			echo >go; wait $! || :; rm go
			lockersh --lock db --timeout 20 --quiet true || exit
			kill -CONT $keeper; await test ! -e /proc/$keeper/fd/0
		}
		endBy 9; ! lockctl jobs --job export --check || exit
		lockctl runs db --failed | grep 137 || exit
		endBy 0; lockctl jobs --job export --check`)))
}

// The cluster does not count an outage, so the holder's own clock comes first.
func TestNamedHolderThatItsOwnClockHasEndedHasFailed(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	const caller = `sh -c 'rm -f in; mkfifo in; lockersh --stdio --lock db --job export $0 <in >out & exec 3>in
		until grep -qs granted out; do sleep 0.05; done; touch held
		until grep -q cause out; do sleep 0.05; done; touch told; echo 0 >&3; echo release >&3; wait' `
	for name, script := range map[string]string{
		"exec":      `lockersh --exec --lock db --job export --hold 3 -- sh -c 'trap "touch told; exit 0" TERM; touch held; while sleep 0.05; do :; done'`,
		"limit":     caller + "'--hold 3'",
		"no notice": caller + "'--hold 3 --notice 0'",
		"lease":     caller + "'--lease 4'",
		"no name":   strings.NewReplacer(" --job export", "", "echo 0", "echo 1").Replace(caller) + "'--lease 4'",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := newDesk(t)
			n := start(t, farm.Options{}).Nodes[0]
			d.use(n)
			holder := d.shell().start(script + " 2>/dev/null || :")
			d.eventually("held", "ls")
			must(t, n.Signal(syscall.SIGSTOP))
			defer func() { _ = n.Signal(syscall.SIGCONT) }()
			d.eventually("told", "ls")
			must(t, n.Signal(syscall.SIGCONT))
			holder.want(0, "")
			check := "lockctl jobs --lock db --job export --check"
			if name == "no name" {
				check = "lockctl jobs --lock db --check"
			}
			d.expect(1, "has failed", "lockersh --lock db --quiet true; "+check)
		})
	}
}

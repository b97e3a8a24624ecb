package systest

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/systest/farm"
)

func TestFailedJobsAndTheirLastLinesAreFoundFromAnotherHost(t *testing.T) {
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Servers: 1, Agents: 1, Hosts: true})
	server, agent, u := f.Nodes[0], f.Nodes[1], newUser(t, f)
	u.until(server, "lockctl status --json", `"format": \d\d`)
	u.start(agent, "lockersh --lock unlogged --try --log none/log -- touch ran; echo $?; test ! -e ran").want(0, "lockersh: --log: cannot open none/log: no such .*\n73\n")
	u.start(agent, "mkfifo fifo; lockersh --lock unlogged --try --log fifo true").want(73, ".*not a regular file\n")

	events := u.start(agent, "exec lockctl watch --json")
	u.start(agent, `lockersh --lock ci --log log 'seq 5000; test -p /dev/stdout && printf "\033[31mred\033[0m\033c\n" >&2; exit 3'`).want(3, "")
	u.start(server, "lockctl logs ci").want(0, `lockctl: ci, fence \d+, .* on `+agent.Hostname()+`: exit 3; the end of its \d+ bytes in .*/log\n(\d*\n)+5000\nred\\x1bc\n$`)
	u.start(server, "lockctl why ci").want(0, `(?s).*the last run failed \(exit 3\) on .*`)
	u.start(server, "lockctl jobs ci --check").want(1, `(?s)NOT OK: 1 of 1 .*\nci +FAILED +0 +0 +exit 3 .*`)
	u.start(server, "lockersh --lock ci --log log -- echo mine; head -1 log; stat -c %a log").want(0, "1\n600\n")
	u.start(agent, "lockctl logs ci").want(0, "lockctl: .*exit 0; its 5 bytes .*\nmine\n$")
	u.start(agent, "lockctl jobs c --check").want(1, "(?s)NOT OK: .*seq has failed .*") // another program has succeeded
	u.start(agent, "lockctl dismiss ci; lockctl jobs c --check").want(0, "Dismissed: ci\nOK: .*\n")
	u.start(agent, "lockctl jobs typo --check").want(1, "NOT OK: .*\n")
	u.start(agent, "lockctl logs --failed 'c*' | tail -2").want(0, `lockctl: .*exit 3.*\n5000\nred.*\n$`)
	u.start(agent, "lockctl logs --failed | tail -2").want(0, `(lockctl: unlogged.*\n){2}lockctl: .*exit 3.*\n5000\nred.*\n$`)
	u.start(agent, "lockctl history --failed ci").want(0, `START .* FENCE +COMMAND\n.* ci .* exit 3 +\d+ .*\n$`)

	u.start(agent, "lockctl runs --failed ci").want(0, `HOST .*\n.* exit 3 +\d+ +\S+ +seq\n$`)

	// The runs of a pool are separate pieces of work, and the table's last ten have no failure.
	u.start(agent, `for i in $(seq 13); do lockersh --lock pool --slots 4 --log pool$i "echo piece $i; test $i -gt 2"; done`).want(0, "")
	u.start(server, "lockctl jobs --check pool").want(1, `(?s)NOT OK: 1 of 1 .*\npool +FAILED +0 +0 +exit 0 .* 2 of 13 failed\n.*`)
	u.start(agent, "lockctl why pool").want(0, `(?s).*\n2 jobs have failed, and not succeeded since: see lockctl jobs --lock pool\n.*`)
	u.start(agent, "lockctl runs --failed pool").want(0, `HOST .*\n(.* exit 1 .*\n){2}$`)
	u.start(agent, "lockctl history --failed pool").want(0, `START .*\n(.* exit 1 .*\n){2}$`)
	u.start(agent, "lockctl logs --failed pool 2>/dev/null").want(0, "piece 1\npiece 2\n$")
	u.start(agent, "lockctl runs --failed typo; lockctl runs --failed typo --json").want(0, `No run of typo is known.\n\[\]\n$`)
	u.start(agent, "lockctl runs --failed 'p*'").want(64, "(?s).*runs takes no prefix.*")

	u.start(agent, "lockctl logs typo").want(1, "lockctl: the history has no such run of .*\n$")

	// A command that cannot be started has failed, and leaves the window to another host.
	u.start(agent, "touch plain").want(0, "")
	for i, c := range []struct {
		call   string
		status int
	}{{"--log start -- ./none", 127}, {"--log start -- ./plain", 126}, {"--log start -- not-in-path", 127}, {"--exec -- ./none", 127}, {"--exec -- not-in-path", 127}} {
		name := fmt.Sprint("start", i)
		u.start(agent, "lockersh --once 1h --job start --lock "+name+" "+c.call).want(c.status, "lockersh: cannot run .*\n$")
		u.start(server, "lockctl jobs --check "+name).want(1, fmt.Sprintf(`(?s)NOT OK: .* FAILED +0 +0 +(not started, )?exit %d .*`, c.status))
		u.start(server, "lockctl runs "+name).want(0, fmt.Sprintf(`HOST .*\n.* %d +[-0] .*\n$`, c.status))
		if c.call == "--log start -- not-in-path" { // it takes no hold
			u.start(server, "lockctl logs "+name).want(1, "lockctl: .*cannot be started: exit 127.*\n$")
			u.start(agent, "tail -1 start").want(0, "lockersh: cannot run .*not-in-path.*\n$")
		} else if strings.HasPrefix(c.call, "--log") {
			u.start(server, "lockctl logs "+name).want(0, "lockctl: .*\nlockersh: cannot run .*\n$")
		}
		u.start(server, "lockersh --once 1h --job start --lock "+name+" echo ran").want(0, "ran\n")
		u.start(agent, "lockersh --once 1h --job start --lock "+name+" -- not-in-path").want(127, "lockersh: cannot run .*\n$")
		u.start(server, "lockctl jobs "+name).want(0, `(?s).* 1 of 2 failed\n.*`)
	}
	u.start(agent, "for i in 1 2; do lockersh --lock again --once 1h --once-retry false; done; lockctl jobs again").want(0, `(?s).*again +FAILED +0 .*`)

	// The path is known while the job runs, and the last lines after a break.
	held := u.start(agent, "lockersh --lock long --log long -- sh -c 'echo begun; exec sleep 600'")
	u.until(server, "lockctl logs long || true", `running; it has not reported its last lines: see .*/long\n`)
	u.start(server, "lockctl locks --user $(id -un)").want(0, `LOCK .* COMMAND\nlong .* \w+\n$`)
	u.start(server, "lockctl locks --user bob").want(0, "Nothing is held.\n")
	u.until(agent, "cat long", "begun")
	u.start(server, "lockctl break long").want(0, "(?s).*")
	held.want(76, "lockersh: lost the lock.*\n")
	u.start(server, "lockctl logs long").want(0, "lockctl: .*broken by .*\nbegun\n$")

	// The shepherd reports the output of a job whose lockersh was killed.
	u.start(agent, `lockersh --lock left --log left --kill-rest 'echo orphan; exec sleep 600' & until test -s left; do sleep 0.05; done; kill -9 $!`).want(0, "(?s).*")
	u.until(server, "lockctl logs left || true", "\norphan\n")

	u.start(agent, "lockersh --lock last 'exit 4'").want(4, "")
	events.shows(`"kind":"released","locks":\["last"\].*"time_unix_ms":\d{13},"verdict":"failed","status":4,"failed":true`)
	must(t, events.Process.Signal(syscall.SIGTERM))
	events.want(0, "(?s).*")
}

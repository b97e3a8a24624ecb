package systest

import (
	"os"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/systest/farm"
)

const holdUntilEnd = `'touch up; until [ -e end ]; do sleep 0.05; done'`

func newLedgerDesk(t *testing.T) (*desk, *farm.Node) {
	testenv.Slow(t)
	t.Parallel()
	d, n := newDesk(t), start(t, farm.Options{}).Nodes[0]
	d.use(n)
	return d, n
}

func TestSuccessClosesNoNewerWaitExceptThatOfASpare(t *testing.T) {
	d, _ := newLedgerDesk(t)
	const deploy = "lockersh --lock db --job deploy "
	slow := d.shell().start(deploy + holdUntilEnd)
	d.eventually("up", "ls")
	d.expect(75, "", deploy+"--standby --timeout 0.3 true")
	d.expect(1, "FAILED", "lockctl jobs --check")
	spare := d.shell().start("exec " + deploy + "--standby true")
	d.eventually("^OK", "lockctl jobs --check")
	spare.kill()
	d.eventually("killed or cut off", "lockctl jobs --check")
	d.expect(75, "", deploy+"--timeout 0.3 true")
	d.expect(0, "", "touch end")
	slow.want(0, "")
	d.expect(0, `^db: [^\n;]*gave up[^\n;]*\n$`, "lockctl jobs --check 2>&1 | grep '^db:'")
	d.expect(0, "^OK", deploy+"true; lockctl jobs --check")
}

func TestStepWithAStaleTicketHasFailed(t *testing.T) {
	d, _ := newLedgerDesk(t)
	const reserve, unreserve = "lockctl reserve a b --reason test --ticket-file ticket >/dev/null 2>&1; cp ticket copy; ", "lockctl unreserve --ticket @ticket"
	d.expect(0, "", reserve+unreserve)
	for options, listed := range map[string]string{"": "stale-ticket", "--take 1": "stale-ticket", "--lock a:b": "b"} {
		step := "lockersh --ticket @copy --job test " + options + " true; "
		d.expect(76, "", step)
		d.expect(1, "\n"+listed+": .*its ticket is not valid", "lockctl jobs --named --check")
		d.expect(0, "^OK", reserve+step+"lockctl jobs --check; "+unreserve)
	}
}

func TestStdioWaiterFailsOnlyIfItsCallerDies(t *testing.T) {
	d, _ := newLedgerDesk(t)
	if !kernelTellsExits(t) {
		t.Skip("needs Linux 6.15")
	}
	const caller = `rm -f in out; mkfifo in out; lockersh --lock db ${JOB---job export} --stdio <in >out & echo $! >pid; exec 3>in 4<out; read -r _ <&4; eval "$1"`
	const awaitExit = `; while grep -qs '^State:.[^Z]' /proc/$(cat pid)/status; do sleep 0.05; done; `
	must(t, os.WriteFile(d.path("caller"), []byte(caller), 0o600))
	d.expect(0, "", "lockersh --lock db true; lockctl reserve db --reason test --ticket-file ticket")
	for end, status := range map[string]int{"kill -9 $$": 1, "kill $! $$": 1, "kill $!; wait": 1, "exit 0": 0, "exec 3>&-; wait": 0, "kill $!; sleep 0.1": 0} {
		d.expect(status, "", "sh caller '"+end+"' || :"+awaitExit+"lockctl jobs --check")
		d.expect(0, "", "lockctl dismiss db")
	}
	for end, status := range map[string]int{"kill -9 $$": 1, "exit 1": 0, "exec 3>&-; wait": 0} {
		d.expect(status, "", "JOB= sh caller '"+end+"' || :"+awaitExit+"lockctl jobs --check")
		d.expect(0, "", "lockctl dismiss db")
	}
	const unnamed = `JOB= sh caller 'eval "$END"' || :` + awaitExit + "lockctl jobs --check"
	d.expect(1, "its caller has died", "END='kill -9 $$' "+unnamed)
	d.expect(1, "its caller has died", "lockctl unreserve --ticket @ticket; END=: "+unnamed)
	d.expect(0, "", "END='echo 0 >&3; echo release >&3; wait' "+unnamed)
}

func TestStatusSurvivesAnOutage(t *testing.T) {
	d, n := newLedgerDesk(t)
	var jobs []*shellRun
	for lock, options := range map[string]string{"plain": "--job plain --once 1h", "retried": "--job retried --once 1h --once-retry --lease 5m", "late": ""} {
		jobs = append(jobs, d.shell().start("MARK=$PWD/"+lock+" lockersh --lock "+lock+" "+options+" "+holdUntilEnd+" 2>&1 | cat"))
		d.eventually("up", "ls")
		d.expect(0, "", "rm up")
	}
	n.Kill()
	d.expect(0, "", "touch end")
	for _, j := range jobs {
		j.want(0, "^lockersh: cannot release the lock [^\n]*\n$")
	}
	const lateCourier = ` $(grep -lsz "^MARK=$PWD/late\$" /proc/[0-9]*/environ | cut -d/ -f3)`
	d.expect(0, "", "kill -STOP"+lateCourier)
	defer d.shell().run("kill -KILL" + lateCourier)
	d.expect(0, "^/\n$", "for pid in"+lateCourier+"; do readlink /proc/$pid/cwd; done")
	must(t, n.Start())
	d.expect(0, "^$", "lockersh --lock retried --job retried --once 1h --once-retry echo again")
	d.expect(0, "", "lockersh --lock late --timeout 60 true; kill -CONT"+lateCourier)
	d.eventually("^OK: 0 of 3", "lockctl jobs --check")
	d.expect(0, "^$", "lockersh --lock plain --job plain --once 1h --once-retry echo again")
	d.eventually(`^2\n$`, "lockctl history late | grep -c 'exit 0'")
}

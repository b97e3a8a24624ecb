package systest

import (
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/systest/farm"
)

const awaitFunction = `await() { until "$@"; do sleep 0.05; done; }; `

// needInterpreters skips a test if a program is missing, unless all interpreters are required.
func needInterpreters(t *testing.T, programs ...string) {
	t.Helper()
	for _, program := range programs {
		_, err := exec.LookPath(program)
		if err != nil && os.Getenv(requireInterpretersEnv) != "" {
			t.Fatal(err)
		} else if err != nil {
			t.Skip(err)
		}
	}
}

func TestBrokenScriptGetsItsNotice(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	d.use(start(t, farm.Options{}).Nodes[0])
	const tools = awaitFunction + `set +e; ending() { lockersh --locklist --json | grep -q '"ending"'; }; try() { lockersh --quiet --try --lock "$1" true; echo $?; }; `
	d.expect(0, `^75\n.*is ending.*\n69\n.*lost before its release: broken\n76\n0\n$`, tools+`lockersh --lock a --for $$
		lockctl break a >/dev/null 2>&1 & await ending; try a
		lockersh --lock a --for $$; echo $?; lockersh --lock a --release; echo $?; wait; try a`)
	for lock, notice := range map[string]string{"b": "0.2", "untold": "0"} {
		const fails = `lockctl: [^\n]*stays held[^\n]*--now[^\n]*\n1\n75\n`
		d.expect(0, `^(`+fails+`){2}Broken: .*\n0\n$`, tools+`L=`+lock+`; lockersh --lock $L --for $$ --notice `+notice+`
			for again in 1 2; do timeout 60 lockctl break $L 2>&1; echo $?; try $L 2>/dev/null; done; lockctl break --now $L; try $L`)
	}
	d.expect(0, `^75\ntold\n$`, tools+`trap ': >told' USR1; lockersh --lock c --for $$ --on-lost USR1; lockersh --lock c --for $$ --quiet
		lockctl break c >/dev/null 2>&1 & await test -e told; try c; rm told; lockersh --lock c --release 2>/dev/null
		lockersh --lock d --for $$ --on-lost USR1 --hold 0.1; await test -e told; echo told`)
	d.expect(0, `^alive\n$`, `lockersh --lock e --for $$ --on-lost TERM; lockersh --lock e --release; sleep 2; echo alive`)
}

// The hold names a caller that lives on, so only lockersh can end it.
func TestStdioOutlastsAnOutage(t *testing.T) {
	t.Parallel()
	d, f := newDesk(t), start(t, farm.Options{})
	d.use(f.Nodes[0])
	caller := d.shell().start(awaitFunction + `mkfifo plain leased
		lockersh --stdio --lock plain <plain >plain.events & exec 3>plain
		lockersh --stdio --lock leased --lease 4 <leased >leased.events 3>&- & exec 4>leased
		await grep -q '"lost","cause":"lease"' leased.events; exec 3>&- 4>&-; wait; await test -e end`)
	d.expect(0, "", awaitFunction+"await grep -qs granted plain.events; await grep -qs granted leased.events")
	f.Nodes[0].Kill()
	d.expect(0, "", awaitFunction+"await grep -q unconfirmed plain.events")
	d.expect(0, "within 10s; lockersh keeps trying", "cat plain.events")
	must(t, f.Nodes[0].Start())
	d.expect(0, "", "lockersh --lock plain --timeout 60 touch end")
	must(t, caller.Wait())
}

// As at the end of a pod, the caller and lockersh die together.
func TestStdioOnAHostWithoutANode(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Servers: 1, Bare: 1, Init: true, Args: shortHangups})
	must(t, f.Bare[0].Run(testhost.AsUser(limited(t, time.Minute), awaitFunction+`cd "$(mktemp -d)"; mkfifo in
		sh -c 'lockersh --stdio --lock db <in >events & echo $! >holder; exec sleep 60 3>in' & await grep -qs granted events
		kill -STOP $(cat holder); ! lockersh --lock db --timeout 3 --quiet true || exit
		kill -KILL $(cat holder) $!`)))
	// A waiter on the same host would report the death itself.
	must(t, f.Nodes[0].Machine.Run(testhost.AsUser(limited(t, time.Minute), "lockersh --lock db --timeout 40 true")))
}

// The agent sees that the caller lives, so the closed connections of lockersh must not count.
func TestStdioKeepsTheLockOfALivingCallerBesideAnAgent(t *testing.T) {
	testenv.NeedRoot(t, "creating hosts needs root")
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWNET) {
		return
	}
	f := start(t, farm.Options{Servers: 1, Agents: 1, Init: true, Args: shortHangups})
	must(t, f.Nodes[1].Machine.Run(testhost.AsUser(limited(t, time.Minute), awaitFunction+`cd "$(mktemp -d)"
		for server in /run/lockerd/client.sock `+f.Nodes[0].Client()+`; do
			rm -f in events; mkfifo in
			IPCLOCKER_HOST=$server sh -c 'lockersh --stdio --lock db <in >events & echo $! >holder; exec sleep 60 3>in' & await grep -qs granted events
			kill -KILL $(cat holder); ! lockersh --lock db --timeout 4 --quiet true || exit
			kill $!; lockersh --lock db --timeout 20 true || exit
		done`)))
}

package systest

import (
	"testing"

	"github.com/lockerd/lockerd/systest/farm"
)

func TestCrashedServiceUnderTwoLocksFreesBothWithoutANode(t *testing.T) {
	d := newDesk(t)
	f := d.start(farm.Options{Servers: 1, Wrap: serversOnOtherHosts(t)})
	d.use(f.Nodes[0])
	const crash = ` -- sh -c 'while test -e go-on; do sleep 0.1; done & kill -9 $$' 2>/dev/null`
	d.expect(0, "", "touch go-on")
	for _, option := range []string{"--kill-rest=always", "--kill-rest", "--lease 1m"} {
		d.expect(137, "", "lockersh --lock model "+option+" -- lockersh --lock gpu -- lockersh --lock disk"+crash)
		d.expect(0, "Nothing is held", "lockctl locks")
	}
	// A mere step of a job keeps its own rules.
	d.expect(0, "", "cat >steps <<'END'\nlockersh --lock gpu"+crash+"\ntrue\nEND\nlockersh --lock model --kill-rest -- sh steps >/dev/null 2>&1 &")
	d.awaitOutput("kept by", "lockctl why gpu")
	d.expect(0, "", "rm go-on")
	d.awaitOutput("Nothing is held", "lockctl locks")
}

func TestInnerWaitAllInheritsNoKillRest(t *testing.T) {
	d := newDesk(t)
	d.use(d.start(farm.Options{}).Nodes[0])
	const crash = ` -- sh -c '{ sleep 1; echo finished; } & kill -9 $$' 2>/dev/null`
	for _, option := range []string{"--kill-rest", "--lease 1m"} {
		d.expect(137, "finished", "lockersh --lock model "+option+" -- lockersh --lock gpu --wait-all"+crash)
	}
}

// The step becomes a child of the outer shepherd, which may still be there when the step begins.
func TestStepInTheBackgroundInheritsNoKillRest(t *testing.T) {
	d := newDesk(t)
	d.use(d.start(farm.Options{}).Nodes[0])
	d.expect(0, "", "cat >steps <<'END'\nlockersh --lock gpu$1 -- sh -c '{ sleep 1; echo finished; } & kill -9 $$' 2>/dev/null &\nEND")
	d.expect(0, `^(finished\n){12}$`, "for i in $(seq 12); do lockersh --lock model --lease 1m -- sh steps $i; done | cat")
}

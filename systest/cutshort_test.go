package systest

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/systest/farm"
)

func TestLeftoversOfAKilledCommandAreNoRunningJob(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	f := d.start(farm.Options{})
	awaitLatestFormat(t, f)
	d.use(f.Nodes[0])
	// The daemon comes first, so a false alarm for it would be there before the others.
	cases := []struct{ lock, options, end string }{
		{"daemon", "--wait-all", "exit 0"},
		{"killed", "", "kill -9 $$"},
		{"crashed", "--wait-all", "kill -9 $$"},
		{"orphaned", "", "until test -s $0; do sleep 0.1; done; kill -9 $(cat $0); wait"},
		{"cancelled", "", `trap "exit 0" TERM; until test -s $0; do sleep 0.1; done; kill $(cat $0); wait`},
	}
	d.expect(0, "", "touch go-on")
	var foreign []string // the locks of killed processes that are not children of lockersh
	if kernelTellsExits(t) {
		foreign = []string{"exec", "stdio"}
		const child = "while test -e go-on; do sleep 1; done & "
		for _, c := range []struct{ suffix, options, end string }{{"-daemon", "--wait-all", "exit 0"}, {"", "", "kill -9 $$"}} {
			const caller = `mkfifo $0.in $0.out; lockersh --lock $0 --stdio <$0.in >$0.out & exec 3>$0.in 4<$0.out; read -r _ <&4; `
			d.expect(0, "", "lockersh --exec --lock exec"+c.suffix+" "+c.options+" -- sh -c '"+child+c.end+"' >/dev/null 2>&1 || :")
			d.expect(0, "", "sh -c '"+caller+child+c.end+"' stdio"+c.suffix+" >/dev/null 2>&1 || :")
		}
	}
	for _, c := range cases {
		d.expect(0, "", strings.NewReplacer("LOCK", c.lock, "OPTIONS", c.options, "END", c.end).Replace(
			`lockersh --lock LOCK --job LOCK OPTIONS -- sh -c 'while test -e go-on; do sleep 1; done & END' LOCK.pid >/dev/null 2>&1 & echo $! >LOCK.pid`))
		d.awaitOutput("kept by", "lockctl why "+c.lock)
	}
	d.expect(0, "", "lockersh --lock killed --job killed --standby true >/dev/null 2>&1 &")
	for _, c := range cases[1:] {
		d.expect(1, "does not count: its command ", "lockctl expect "+c.lock)
	}
	for _, c := range cases[1:] {
		d.shell().until(monitorPace, "lockctl jobs --check --lock "+c.lock, "(?s)NOT OK.*IN DOUBT.*was cut short")
	}
	for _, lock := range foreign {
		d.shell().until(monitorPace, "lockctl jobs --check --lock "+lock, "(?s)NOT OK.*IN DOUBT.*was cut short")
		d.expect(0, "(?s)^OK.*kept by", "lockctl jobs --check --lock "+lock+"-daemon; lockctl why "+lock+"-daemon || :")
	}
	d.expect(0, "^OK.*\nOK", "lockctl expect --lock daemon && lockctl jobs --check --lock daemon")
	d.expect(0, "(?s)^Healthy.*notice: requests wait .* was cut short", "lockctl status --check")
	d.expect(0, "", "rm go-on")
	d.awaitOutput("Nothing is held", "lockctl locks")
}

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
	d.expect(0, "^OK.*\nOK", "lockctl expect daemon && lockctl jobs --check --lock daemon")
	d.expect(0, "(?s)^Healthy.*notice: requests wait .* was cut short", "lockctl status --check")
	d.expect(0, "", "rm go-on")
	d.awaitOutput("Nothing is held", "lockctl locks")
}

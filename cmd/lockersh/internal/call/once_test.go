package call

import (
	"regexp"
	"testing"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
)

func TestOnceEndsWithZeroOnlyIfItsOwnWorkIsDone(t *testing.T) {
	t.Parallel()
	script := shtest.StartNode(t)
	const tools = `once() { lockersh --lock $A --once 1h "$@"; echo "status $?"; }
		echo 'echo ran; touch began; until [ -s end ] || [ ! -e export ]; do sleep 0.05; done; exit $(cat end)' >export; echo 'echo ran' >backup
		start() { once -- sh export >first 2>&1 & await test -e began; }
		queue() { once --verbose -- sh $1 >second 2>said & await test -s said; }
		finish() { echo $1 >end; wait; }
		`
	for name, c := range map[string]struct{ text, want string }{
		"failure": {`start; queue export; finish 3; tail -1 said; tail -1 second`, `lockersh: skipped: .* status 3\nstatus 3`},
		"success": {`start; queue export; finish 0; tail -1 second; grep -c ^ran second`, `status 0\n0`},
		// The timeout outlasts the run's first renewal, which proves its start.
		"timeout":         {`start; once --quiet --timeout 1.5 -- sh export; finish 0`, `status 75`},
		"try":             {`start; once --try -- sh export; once -n -- sh export; once -n -E 0 -- sh export; finish 3; once -n -- sh export`, `status 75\nstatus 1\nstatus 0\nlockersh: skipped: .*\nstatus 3`},
		"other arguments": {`once -- sh backup a; once -- sh backup a; once -- sh backup b`, `ran\nstatus 0\nstatus 0\nlockersh: .*other arguments.* --job.*\nstatus 69`},
		"left work":       {`leave() { once "sh export >/dev/null & exit $1" 2>&1; }; leave 0 >first; leave 0; A=$B; leave 3 >first; leave 3; finish 0`, `(lockersh: waiting: .*\n)?status 0\n(lockersh: waiting: .*\n)?lockersh: skipped: .*\nstatus 3`},
		"stopped --exec":  {`stopped() { once --quiet --exec --hold 2 --grace 1m 'trap "" TERM; sh export & trap "exit 0" TERM; wait'; }; stopped >first & await test -e began; stopped 2>said; finish 0`, `status 76`},
		"awaited work":    {`all() { once --quiet --wait-all "$@" 'sh export & exit 0'; }; all >first & await test -e began; all --timeout 4; finish 0`, `status 75`},
		// The first waiter is still there when a later one has timed out.
		"default timeout": {`printf '[lockersh]\ntimeout = "0.5s"\n' >site; start; export LOCKERD_CLIENT_CONFIG=$PWD/site; queue export
			once --quiet --job other -- true; once --quiet --timeout 2 -- sh export; finish 0; tail -1 second`, `status 75\nstatus 75\nstatus 0`},
		"another program": {`start; queue backup; finish 0; tail -1 said; tail -1 second; once -- sh backup`, `(lockersh: .*"sh export".* --job.*\nstatus 69\n?){2}`},
		"inside its run":  {`once --job j -- lockersh --lock $A --job j --once 1h -- sh backup`, `lockersh: deadlock: .*inside the job.*\nstatus 77`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			out, _ := script(t, "sh", tools+c.text).CombinedOutput() // the output has the statuses
			if !regexp.MustCompile(`^` + c.want + `\n?$`).Match(out) {
				t.Errorf("got %q, want %q", out, c.want)
			}
		})
	}
}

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
		echo 'echo ran; touch began; until [ -s end ]; do sleep 0.05; done; exit $(cat end)' >export; echo 'echo ran' >backup
		start() { once -- sh export >first 2>&1 & await test -e began; }
		queue() { once --verbose -- sh $1 >second 2>said & await test -s said; }
		finish() { echo $1 >end; wait; }
		`
	for name, c := range map[string]struct{ text, want string }{
		"failure": {`start; queue export; finish 3; tail -1 said; tail -1 second`, `lockersh: skipped: .* status 3\nstatus 3`},
		"success": {`start; queue export; finish 0; tail -1 second; grep -c ^ran second`, `status 0\n0`},
		// The timeout outlasts the run's first renewal, which proves its start.
		"timeout":         {`start; once --quiet --timeout 1.5 -- sh export; finish 0`, `status 75`},
		"try":             {`start; once --try -- sh export; finish 3`, `status 0`},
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

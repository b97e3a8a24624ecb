package process

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
)

func TestChildrenKeepTheLockOfAHolderThatHasEnded(t *testing.T) {
	const (
		tools = `echo 'echo $$ >pid; until test -e end; do sleep 0.05; done' >work; trap '>end' EXIT
export take='lockersh --lock $A --for $$ --quiet'
export stdio='mkfifo in; lockersh --stdio --lock $A <in >events & exec 3>in; until grep -qs granted events; do sleep 0.05; done'
named() { lockersh --locklist --json | grep -q "kept_by.*($(cat ${1:-pid}))"; }
free() { lockersh --lock $A --quiet echo free; }
kept() { await named $1; lockersh --lock $A --try --quiet true; echo $?; >end; free; }
kind() { await test -s pid; await named; lockersh --locklist --json | sed -n "/kept_by.*($(cat pid))/,/kept_for/s/.*kept_for...//p"; }
`
		killed = ` & holder=$!; await test -s pid; kill $holder; `
	)
	script := shtest.StartNode(t)
	for _, c := range []struct{ name, script, out string }{
		{"a killed script", `sh -c "$take; sh work; :"` + killed + `kept`, "75 free"},
		{"work in the background", `sh -c "$take; sh work &"; await test -s pid; kept`, "75 free"},
		{"the last line of a script whose caller ends too", `sh -c 'sh -c "$take; sh work &"; :'; await test -s pid; kept`, "75 free"},
		{"work in a group of its own", `sh -c "$take; timeout 1h sh -c 'echo \$PPID >top; exec sh work' &"; await test -s pid; kept top`, "75 free"},
		{"the subshell that took the lock", `sh -c "($take; sh work; :) & echo \$! >sub; until test -s pid; do sleep 0.05; done"; kept sub`, "75 free"},
		{"a killed caller of --stdio", `sh -c "$stdio; sh work 3>&- & wait"` + killed + `kept`, "75 free"},

		{"work that nobody has asked for is reported", `sh -c "$take; sh work &"; kind`, `"cut_short",`},
		{"work that --wait-all awaits is not", `lockersh --lock $A --exec --wait-all 'sh work &'; kind`, `"leftovers",`},

		{"a release", `sh -c "$take; sh work & lockersh --lock $A --release"; free`, "free"},
		{"a living caller closes its input", `sh -c "$stdio; sh work 3>&- & exec 3>&-; wait" & await test -s pid; free`, "free"},
		{"a server in its own session", `sh -c "$take; setsid sh work &"; free`, "free"},
		{"a worker from before the grant", `sh -c "sh work & $take"; free`, "free"},
		{"a sibling", `sh -c "$take; >held; until test -s pid; do sleep 0.05; done" & await test -e held; sh work & free`, "free"},
		{"the next command of the caller", `sh -c 'sh -c "$take; :"; sh work; :' & await test -s pid; free`, "free"},
		{"a child that waits for the lock", `sh -c "$take; lockersh --lock $A --quiet touch ran &"; await test -e ran; free`, "free"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			out, err := script(t, "sh", tools+c.script).Output()
			if got := strings.Join(strings.Fields(string(out)), " "); err != nil || got != c.out {
				t.Errorf("got the output %q, %v; want %q", got, err, c.out)
			}
		})
	}
}

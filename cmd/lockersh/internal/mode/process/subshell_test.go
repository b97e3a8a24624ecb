package process

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// Each script gets what it means, or one line that says why not.
func TestStatusZeroMeansTheLockIsHeld(t *testing.T) {
	const (
		// The subshell "first" has the lock until the file "end" exists.
		first = `first() { take $MODE; >in; await test -e end; drop; }; first & await test -e in; `
		steps = `for i in 1 2 3; do step & done; wait; holds`
		alone = `mkdir in && sleep 0.2 && rmdir in && echo alone`
	)
	script := shtest.StartNode(t)
	for _, c := range []struct{ name, script, out, line string }{
		{"parallel subshells", `step() { take; ` + alone + `; drop; }; ` + steps, "alone alone alone 0", ""},
		{"parallel release with for", `step() { take; ` + alone + `; drop --for $$; }; ` + steps, "alone alone alone 0", ""},
		{"parallel substitutions", `step() { f=$(take --fence-fd 1; :); ` + alone + `; drop; }; ` + steps, "alone alone alone 0", ""},
		{"parallel in a pipeline", `step() { take; ` + alone + `; drop; }; : | { ` + steps + `; }`, "alone alone alone 0", ""},
		{"parallel below a wrapper", first + `(timeout 60 lockersh --lock $A --for $$ --try; echo $?); >end; wait`, "75", "held by"},
		{"parallel slots", `MODE="--slots 2"; ` + first + `(take $MODE; holds; drop; holds); >end; wait`, "2 1", ""},
		{"parallel readers", `MODE=--shared; ` + first + `(take $MODE; drop --for $$; holds); >end; wait`, "1", ""},
		{"parallel any of two", first + `(take --lock $B --take 1; holds $B); >end; wait`, "1", "/B, which is one of"},
		{"shell waits for its subshell", first + `(await queued; echo waits; >end) & take; echo $?; wait; holds`, "waits 0 1", ""},
		{"subshell beside its shell", `take; (take; echo $?; >end) & (await test -e end); wait; holds`, "77 1", "its own shell"},
		{"renewal in the background", `take --hold 100; (take --hold 100; echo $?; >end) & (await test -e end); wait; holds`, "0 1", "takes nothing more"},
		{"orphaned subshell", `take; ( (await test -e go; take; echo $?; >end) & ); >go; await test -e end`, "77", "its own shell"},
		{"subshell ends without release", `(take; >in; await queued) & await test -e in; (take; echo $?); drop; holds`, "77 0", "has ended"},
		{"release of a neighbour", first + `(drop --for $$; echo $?); holds; >end; wait`, "76 1", "still running"},
		{"release as the last command", `(take; exec lockersh --lock $A --release); echo $?; holds`, "0 0", ""},
		{"release by a subshell", `take; (drop --for $$; echo $?); holds`, "0 0", ""},
		{"substitution", `out=$(take 2>&1; :); holds; drop; echo $?; holds`, "1 0 0", ""},
		{"repeated", `take; take; echo $?; drop; holds`, "0 0", "already holds"},
		{"repeated in a substitution", `f=$(take --fence-fd 1; :); g=$(take --fence-fd 1; :); test $f = $g; echo $?`, "0", "already holds"},
		{"repeated slot", `take --slots 2; take --slots 2; holds`, "1", "takes nothing more"},
		{"renewed", `take --hold 1h; take --hold 1d; echo $?`, "0", ""},
		{"shared and then exclusive", `take --shared; take; echo $?; holds`, "69 1", "in shared mode"},
		{"one and then all", `take; take --lock $B --all; echo $?; holds; holds $B`, "77 1 0", "wait for itself"},
		{"all and then one", `take --lock $B --all; take; echo $?; holds`, "77 1", "wait for itself"},
		{"all and then any", `take --lock $B --all; take --lock $B --take 1; echo $?; holds; holds $B`, "0 1 1", "already holds"},
		{"any and then all", `take --lock $B --take 1 --quiet; take --lock $B --all; echo $?; holds`, "69 1", "already holds"},
		{"release one of all", `take --lock $B --all; drop; echo $?; holds $B; drop --lock $B; holds $B`, "64 1 0", "nothing was released"},
		{"release one of two", `take; lockersh --lock $B --for $$; drop; holds; holds $B`, "0 1", ""},
		{"release any", `take; drop --lock $B; echo $?; holds`, "0 0", ""},
		{"release all but one is lost", `take; drop --lock $B --all; echo $?; holds`, "76 0", "does not hold"},
		{"holder is lockersh", `sh -c 'exec lockersh --lock $A --for $$'; echo $?`, "64", "would end at once"},
		{"empty name", `lockersh --lock $EMPTY -- echo ran; echo $?`, "64", "is a variable empty"},
		{"empty name before a letter", `lockersh --lock $EMPTY -s true`, "", "is a variable empty"},
		{"empty name among all", `take --lock "$EMPTY" --all`, "", "one --lock is empty"},
		{"nested words", `lockersh --lock $A lockersh --lock $B "cd '.' && lockersh --locklist" | grep -c "^$B "`, "1", ""},
		{"flock gives up", `take; lockersh --lock $A -n -c 'echo ran' 2>&1; echo $?`, "1", ""},
		{"flock's wait ends", `take; lockersh --lock $A -w 0.5 -E 0 echo ran 2>&1; echo $?`, "0", ""},
	} {
		for _, shell := range []string{"sh", "bash"} {
			t.Run(c.name+"/"+shell, func(t *testing.T) {
				if shell == "bash" {
					testenv.Slow(t)
				}
				if c.name == "repeated in a substitution" {
					testenv.Need(t, testenv.WaitChannels)
				}
				t.Parallel()
				cmd, said := script(t, shell, c.script), new(strings.Builder)
				cmd.Stderr = said
				out, err := cmd.Output()
				if got := strings.Join(strings.Fields(string(out)), " "); err != nil || got != c.out {
					t.Errorf("got the output %q, %v; want %q", got, err, c.out)
				}
				if got := said.String(); strings.Count(got, "\n") != min(len(c.line), 1) || !strings.Contains(got, c.line) {
					t.Errorf("lockersh said %q, want %q", got, c.line)
				}
			})
		}
	}
}

func FuzzLineage(f *testing.F) {
	f.Add(strings.TrimPrefix(lineage{{PID: 7}, {PID: 8, Start: 9}}.owner(), locker.FQDN()))
	f.Fuzz(func(t *testing.T, rest string) {
		if l := parseLineage(locker.FQDN()+rest, 7); l != nil && !strings.Contains(rest, "_7_") {
			t.Errorf("%q counts as an owner of process 7: %v", rest, l)
		}
	})
}

package call

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
)

func TestSkippedCallFailsIfItsShellHasEmptiedTheOutput(t *testing.T) {
	t.Parallel()
	script := shtest.StartNode(t)
	const once = `once() { lockersh --lock $A --job dump --once 1h "$@"; }; once 'echo dump >out'; touch -t 202001010000 out; `
	for _, c := range []struct {
		name, script, left string
		warns              bool
	}{
		{"emptied", `once echo again >out`, "", true},
		{"emptied while the first call writes", `{ echo rest >>out; once echo again; } >out`, "rest", true},
		{"with exec", `once --exec echo again >out`, "", true},
		{"redirected inside", `once 'echo again | cat >out'`, "dump", false},
		{"appended", `once echo again >>out`, "dump", false},
		{"not truncated", `once echo again 1<>out`, "dump", false},
		{"discarded", `once echo again >/dev/null`, "dump", false},
		{"log of both streams", `once echo again >out 2>&1`, "", false},
		{"output of a whole script", `{ echo begin; once echo again; } >out`, "begin", false},
		{"with a log", `once --log log echo again >out`, "", false},
		{"quiet", `once --quiet echo again >out`, "", true},
		{"new file", `once echo again >new`, "dump", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			cmd, said := script(t, "sh", once+c.script+"; echo $?; cat out"), new(strings.Builder)
			cmd.Stderr = said
			out, err := cmd.Output()
			if want := strings.TrimSpace(map[bool]string{false: "0\n", true: "73\n"}[c.warns] + c.left); err != nil || strings.TrimSpace(string(out)) != want {
				t.Errorf("got the status and the file %q, %v; want %q", out, err, want)
			}
			if got := said.String(); (got != "") != c.warns || strings.Contains(got, "has emptied its output file") != c.warns {
				t.Errorf("lockersh said %q; want a warning: %v", got, c.warns)
			}
		})
	}
}

func TestCallBehindAnEarlierRunSaysThatItsShellHasEmptiedTheOutput(t *testing.T) {
	t.Parallel()
	script := shtest.StartNode(t)
	const text = `lockersh --lock $A 'touch held; until [ -e end ]; do sleep 0.05; done' &
		until [ -e held ]; do sleep 0.05; done
		lockersh --lock $A --try --busy-status 0 "$@" echo again >out; touch end; wait`
	for options, warns := range map[string]bool{"--once 1s": true, "": false} {
		out, err := script(t, "sh", "rm -f held end; touch -t 202001010000 out; set -- "+options+"; "+text).CombinedOutput()
		if err != nil || strings.Contains(string(out), "has emptied its output file") != warns {
			t.Errorf("with the options %q, lockersh said %q, %v; want a warning: %v", options, out, err, warns)
		}
	}
}

func TestSkippedCallEndsWithTheStatusOfItsJobsRun(t *testing.T) {
	t.Parallel()
	script := shtest.StartNode(t)
	const text = `once() { lockersh --lock $A --once 1h --quiet "$@"; echo $?; }
		once --job a 'exit 3'; once --job b echo ran; once --job a echo again; once --job b echo again`
	out, err := script(t, "sh", text).CombinedOutput()
	before, after, _ := strings.Cut(string(out), "lockersh: skipped: ")
	if err != nil || before != "3\nran\n0\n" || !strings.HasSuffix(after, "has failed with status 3\n3\n0\n") {
		t.Errorf("got %q, %v", out, err)
	}
}

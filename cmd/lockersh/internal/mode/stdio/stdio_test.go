package stdio

import (
	"bufio"
	"regexp"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
)

// stdioTools let a script be the caller of --stdio. A summary has the exit status, and each event with its cause.
const stdioTools = `
start() { rm -f in; mkfifo in; : >events; lockersh --stdio --quiet "$@" <in >events & holder=$!; exec 3>in; }
event() { await grep -q "^{\"event\":\"$1\"" events; }
summary() { wait $holder; echo $?; sed 's/^{"event":"\([a-z]*\)"\(,"cause":"\([a-z-]*\)"\)*.*/\1 \3/' events; }
finish() { exec 3>&-; summary; }
busy() { lockersh --lock $A --try --quiet true 3>&-; echo $?; }
`

func TestStdioHoldsTheLockUntilItsInputEnds(t *testing.T) {
	const granted = `start --lock $A; event granted; `
	script := shtest.StartNode(t)
	for _, c := range []struct{ name, script, out string }{
		{"grant", granted + `cat events; busy; finish; busy`, `\{"event":"granted","name":"\S+/A","names":\["\S+/A"\],"fence":\d+,"slots":\[\],"hold":"[\w-]+"\} 75 0 granted released 0`},
		{"wait", `take; start --lock $A --priority 5; event waiting; drop 3>&-; event granted; finish`, "0 waiting granted released"},
		{"try", `take; start --lock $A --try; summary`, "75 denied busy"},
		{"timeout", `take; start --lock $A --timeout 1; summary`, "75 waiting denied busy"},
		{"end of input during the wait", `take; start --lock $A; event waiting; finish; queued || echo withdrawn`, "81 waiting denied cancelled withdrawn"},
		{"slots", `start --lock $A --slots 4 --take 2; event granted; cat events; finish`, `.*"slots":\[0,1\],"pools":\{"\S+/A":\[0,1\]\},"hold":"[\w-]+"\} 0 granted released`},
		{"once", `start --lock $A --once 1h; event granted; echo 0 >&3; finish; start --lock $A --once 1h; summary`, "0 granted released 0 denied skipped"},
		{"once without a status", `start --lock $A --once 1h; event granted; finish; start --lock $A --once 1h; summary`, "0 granted released 76 denied run-failed"},
		{
			"status", `run() { start --lock $A --once 1h --once-retry; event granted; printf "$1" >&3; finish; }
			run '3\n'; run ''; run '\357\273\277 0\r\n\n'; start --lock $A --once 1h --once-retry; summary`,
			"(0 granted released ){3}0 denied skipped",
		},
		{"bad lines", granted + `printf 'unlock\n256\n-1\n%0999d\n' 0 >&3; await eval '[ $(grep -c error events) = 4 ]'; busy; finish`, "75 0 granted (error ){4}released"},
		{"release while the input stays open", granted + `printf ' release\r\nx\n' >&3; event released; busy; finish`, "0 0 granted released"},
		{"release during the wait", `take; start --lock $A; event waiting; echo release >&3; event denied; finish`, "81 waiting denied cancelled"},
		{"signals", granted + `trap : TERM HUP; kill 0; kill -HUP 0; kill $holder; kill -TSTP $holder; echo x >&3; event error; busy; finish`, "75 0 granted error released"},
		{"caller is named", granted + `lockersh --locklist --json 3>&- | grep -c "\"pid\": $$,"; finish`, "1 0 granted released"},
		{"lockersh is killed", granted + `kill -9 $holder; wait $holder; lockersh --lock $A --timeout 0.5 --quiet true; echo $?`, "75"},
		{
			"caller is killed", `mkfifo in; sh -c 'lockersh --stdio --lock $A <in >events & until [ -s events ]; do sleep 0.05; done; kill -9 $$' & exec 3>in
			wait; lockersh --lock $A --timeout 0.5 --quiet true 3>&-; echo $?; exec 3>&-; event released; busy`, "75 0",
		},
		{"notice", `start --lock $A --hold 0.3; event ending; busy; finish; busy`, "75 76 granted ending limit released limit 0"},
		{"end of the notice", `start --lock $A --hold 0.3 --notice 1; event lost; busy; finish`, "0 76 granted ending limit lost limit released limit"},
		{"no notice", `start --lock $A --hold 0.3 --notice 0; event lost; finish`, "76 granted lost limit released limit"},
		{
			"guest", `lockersh --lock $A --guests 'echo $LOCKER_TICKET >ticket; until [ -s events ]; do sleep 0.05; done' & await test -s ticket
			start --ticket @ticket; event ending; busy; finish`, "75 76 granted ending unreserved released unreserved",
		},
		{"reentrant", `lockersh --lock $A '(until [ -s events ]; do sleep 0.05; done) | lockersh --stdio --lock $A --reentrant >events'; cat events`, `\S+granted\S+ \{"event":"released"\}`},
		{
			"defaults of the site", `printf '[lockersh]\nfailover = "5m"\nlease = "1h"\ngrace = 3\nverbose = true\n' >client.toml; export LOCKERD_CLIENT_CONFIG=$PWD/client.toml
			start --lock $A; event granted; lockersh --locklist --json 3>&- | grep -c '"lease_ms": 3600000'; finish`, "1 0 granted released",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			cmd, said := script(t, "sh", stdioTools+c.script), new(strings.Builder)
			cmd.Stderr = said
			out, err := cmd.Output()
			if got := strings.Join(strings.Fields(string(out)), " "); err != nil || !regexp.MustCompile("^"+c.out+"$").MatchString(got) {
				t.Errorf("got the output %q, %v; want %q. The messages:\n%s", got, err, c.out, said)
			}
		})
	}
}

// Only the beginning of a long line is read, so a message that quoted it would describe another line.
func TestLongLineIsRefusedForItsLength(t *testing.T) {
	blanks := strings.Repeat(" ", maxInputLine)
	for _, line := range []string{"0" + blanks + "x", blanks + "0", strings.Repeat("7", 100*maxInputLine)} {
		var in input
		var said []string
		in.read(bufio.NewReaderSize(strings.NewReader(line+"\n"), maxInputLine), func(err error) { said = append(said, err.Error()) })
		if in.hasStatus || len(said) != 1 || !strings.Contains(said[0], "too long") {
			t.Errorf("%.10q: got %+v and %q, want no status, and one error about the length", line, in, said)
		}
	}
}

func FuzzInput(f *testing.F) {
	f.Add("0\r\n\nrelease\n" + strings.Repeat("0", 2*maxInputLine))
	f.Fuzz(func(t *testing.T, text string) {
		var in input
		refused := 0
		in.read(bufio.NewReaderSize(strings.NewReader(text+"\n42"), maxInputLine), func(error) { refused++ })
		hasLastStatus := in.hasStatus && in.status == 42
		if !hasLastStatus && !strings.Contains(text, releaseLine) || refused > strings.Count(text, "\n")+1 {
			t.Errorf("got %+v and %d errors, want the status of the last line, and at most one error for each other line", in, refused)
		}
	})
}

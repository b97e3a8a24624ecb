package stdio

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
	"github.com/lockerd/lockerd/internal/conn/tie"
)

// helperTools let a script be the caller of a helper. A summary has the number, the event and the cause of each line about a call.
const helperTools = `
start() { rm -f in; mkfifo in; : >events; lockersh --stdio --version calls <in >events & helper=$!; exec 3>in; }
say() { printf '%s\n' "$@" >&3; }
lock() { n=$1; shift; say "$n ${VERB:-lock} [\"\"$(printf ',"%s"' "$@")]"; }
event() { await grep -q "^$1 {\"event\":\"$2\"" events; }
field() { sed -n "s/^$1 .*\"$2\":\"\([^\"]*\)\".*/\1/p" events; }
summary() { exec 3>&-; wait $helper; sed -n 's/^\([1-9]\) {"event":"\([a-z]*\)"\(,"cause":"\([a-z]*\)"\)*.*/\1 \2 \4/p' events | sort -s -k1,1; }
busy() { lockersh --lock ${1:-$A} --try --quiet true 3>&-; echo $?; }
replace() { ids=$(field 0 message); token=$(field 1 hold); kill -9 $helper; wait $helper; start; }
`

func TestHelperServesManyCalls(t *testing.T) {
	const granted = `start; lock 1 $A; event 1 granted; `
	script := shtest.StartNode(t)
	for _, c := range []struct{ name, script, out string }{
		{"calls exclude each other", granted + `lock 2 $A; event 2 waiting; say "1 0" "1 release"; event 2 granted; summary; busy`, "1 granted 1 released 2 waiting 2 granted 2 released 0"},
		{"a wait delays no loss", granted + `lock 2 $A; event 2 waiting; lock 3 $B --hold 0.1; event 3 ending; say "2 close"; event 2 settled; summary`, "1 granted 1 released 2 waiting 2 denied cancelled 2 settled 3 granted 3 ending limit 3 released limit"},
		{
			"a signal ends nothing", granted + `lock 2 $A; event 2 waiting; kill $helper; kill -HUP $helper; busy; say "1 release"; event 2 granted; summary`,
			"75 1 granted 1 released 2 waiting 2 granted 2 released",
		},
		{
			"a call waits for its turn", `start; say "1 behind=1"; lock 1 $A; lock 2 $A; event 2 granted; say "1 turn"; event 1 waiting; say "2 release"; event 1 granted; summary`,
			"1 waiting 1 granted 1 released 2 granted 2 released",
		},
		{
			"the wait for a turn ends", `start; say "1 behind=1"; lock 1 $A --timeout 0.1; say "2 behind=2"; lock 2 $A; say "2 close"; event 1 settled; event 2 settled; summary; busy`,
			"1 denied busy 1 settled 2 denied cancelled 2 settled 0",
		},
		{
			"an inner call that cannot get its own slots", `lockersh --lock $A --slots 2 --take 2 -- sh -c 'LOCKER_HOLDS="$LOCKER_HOLDS saved" lockersh --stdio --lock $0 --reentrant --take 1; echo $?' $A`,
			`\{"event":"denied","cause":"failed","message":"--take cannot divide .*\} 64`,
		},
		{"the same options with another name", `start; lock 1 $A --name $B --all; event 1 granted; say "1 release"; event 1 released; lock 2 $B --name $B --all; event 2 granted; busy; busy $B`, "0 75"},
		{"a try", granted + `VERB=try; lock 2 $A --timeout 1ms; event 2 settled; summary`, "1 granted 1 released 2 (waiting 2 denied busy|denied unavailable) 2 settled"},
		{
			"calls that need a process", granted + `lock 2 $B --files .; lock 3 $B --ticket -; lock 4 $B --path /s; lock 5 $B --wrong; lock 6 ""; lock 7 $(printf %0200000d 0)
			for n in 2 3 4 5 6 7; do event $n alone; done; summary`, "1 granted 1 released 2 alone 3 alone 4 alone 5 alone 6 alone 7 alone",
		},
		{"bad lines", granted + `say x "1 lock []" '1 lock ["","b"]' "1 x"; event 1 error; grep -c '^!lockersh: ' events; busy; summary`, "3 75 1 granted 1 error 1 released"},
		{
			"a new configuration", `: >client.toml; export LOCKERD_CLIENT_CONFIG=client.toml; ` + granted + `printf '[lockersh]\npriority = 1\n' >client.toml
			sleep 1.1; lock 2 $B; event 2 retired; summary`, "1 granted 1 released 2 retired",
		},
		{
			"an idle helper", `exec 7>file; ` + granted + `say "1 release"; await eval '[ $(readlink /proc/$helper/cwd) = / ]'
			ls -l /proc/$helper/fd | grep -c /file; [ /proc/$helper/fd/1 -ef /proc/$helper/fd/2 ]; echo $?; wait $helper; tail -1 events`, `0 0 0 \{"event":"retired"\}`,
		},
		{
			"the hold of a killed helper", granted + `replace; say "1 adopt [\"$ids\",\"1\",\"$token\",\"$A\"]"; event 1 adopted; busy; say "1 release"; event 1 released; busy`,
			"75 0",
		},
		{
			// The node has seen the caller's end when it frees B. The status of A is still on its way.
			"only a named job waits for the last status", `cat >caller <<-'E'
				` + helperTools + `
				await() { until "$@"; do sleep 0.02; done; }
				start; lock 1 $A --job j --once 1h --once-retry; lock 2 $B; event 1 granted; event 2 granted
				echo $helper >helper; kill -STOP $helper
				await eval '! cut -d" " -f3 /proc/$helper/task/*/stat | grep -qv T'; say "1 0" "1 release"
			E
			setsid -w sh caller >/dev/null; lockersh --lock $B --quiet true; busy; kill -CONT $(cat helper)
			lockersh --lock $A --job j --once 1h --once-retry --quiet echo again; echo $?`, "75 0",
		},
		{"a grant that the caller has missed", granted + `replace; busy; say "1 adopt [\"$ids\",\"1\",\"\",\"$A\"]"; event 1 settled; busy`, "75 0"},
		{"a borrower leaves its lender's hold", granted + `replace; say "1 adopt [\"$ids\",\"2\",\"$token\",\"$A\"]" "1 release"; event 1 settled; busy`, "75"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			cmd, said := script(t, "sh", helperTools+c.script), new(strings.Builder)
			cmd.Stderr = said
			out, err := cmd.Output()
			if got := strings.Join(strings.Fields(string(out)), " "); err != nil || !regexp.MustCompile("^"+c.out+"$").MatchString(got) {
				t.Errorf("got the output %q, %v; want %q. The messages:\n%s", got, err, c.out, said)
			}
		})
	}
}

func FuzzOrders(f *testing.F) {
	f.Add("1 lock [\"\",\"a\",\"--try\"]\n1 0\n1 release\n2 try [\"\",\"\\u0000\"]\n2 close")
	f.Add(`3 adopt ["00112233445566778899 8899aabbccddeeff0011","1","MS8yL2V4Y2x1c2l2ZS9h","a"]`)
	f.Fuzz(func(t *testing.T, text string) {
		lines := 0
		var last order
		readOrders(strings.NewReader(text+"\n42 close\n43 clo"), func(o order, err error) {
			lines, last = lines+1, o
			words := strings.Join(append(o.options, o.name), "")
			if err == nil && (o.number == 0 || len(o.orphan.ids) > maxPrefixes || strings.Contains(words, anyName)) {
				t.Errorf("the order %+v was accepted", o)
			}
		})
		if lines != strings.Count(text, "\n")+2 || last.number != 42 || last.verb != verbClose {
			t.Errorf("got %d orders up to %+v, want one for each whole line", lines, last)
		}
	})
}

func FuzzManner(f *testing.F) {
	f.Add("lasting behind=2 detach=-1 caller=99999999999")
	f.Fuzz(func(t *testing.T, text string) {
		if m := parseManner(text); min(m.behind, m.detach, m.caller) < 0 {
			t.Errorf("got a negative number: %+v", m)
		}
	})
}

// Beside an agent, a hold without ties can outlast the ties of many restarts of that agent.
func TestHoldWithoutTiesStaysAdoptable(t *testing.T) {
	ids := requestIDs{out: newLineWriter(func([]byte) {})}
	held := ids.choose(nil, 1)
	for i := range byte(2 * maxPrefixes) {
		ids.choose([]byte{i, i, i, i, i, i, i, i}, uint64(i)+2)
	}
	isKnown := slices.ContainsFunc(ids.announced, func(prefix tie.Key) bool { return callID(prefix, 1) == held })
	if !isKnown || len(ids.announced) > maxPrefixes {
		t.Errorf("the helper announces %x; want at most %d prefixes, with that of %x", ids.announced, maxPrefixes, held)
	}
}

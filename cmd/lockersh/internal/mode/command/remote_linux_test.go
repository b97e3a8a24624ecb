package command

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// remoteTools add to shtest.ScriptTools. The clients are copies of the shell, which run the file db1.
const remoteTools = `
export LOCKERD_CLIENT_CONFIG=$PWD/client.toml
printf '[lockersh]\nfailover = "1h"\n' >client.toml
cp /bin/sh ssh; cp /bin/sh kubectl
echo '>in; until test -e close; do sleep 0.05; done' >db1
WORK='until test -e end; do sleep 0.05; done'
says() { lockctl why $A | grep -q "$1"; }
# When a later job is pinned, this one has had its looks too.
looked() { (A=$B; lockersh --lock $A "sleep 1; ./ssh db1" & await says 'pinned by ssh'); }
`

func TestRemoteWorkPinsAHoldUnlessFailoverIsChosen(t *testing.T) {
	testenv.Slow(t)
	const (
		begun  = ` & job=$!; await test -e in; `
		pins   = `lockctl why $A | grep -c pinned; `
		finish = `>close; >end; wait $job; echo $?; lockersh --lock $A echo free`
	)
	admin := t.TempDir() + "/a"
	script, lockctl := shtest.StartNode(t, "--admin", admin), testenv.Program(t, "lockctl")
	for _, c := range []struct{ name, script, out string }{
		// The pin ends with the next renewal.
		{"only while ssh runs", `sed -i s/1h/16s/ client.toml; lockersh --lock $A "./ssh db1; $WORK"` + begun + `await says 'pinned by ssh.*--failover'
			>close; await says 'the lock fails over'; ` + finish, "0 free"},
		{"kubectl", `lockersh --lock $A -- ./kubectl db1` + begun + `await says 'pinned by kubectl'; ` + finish, "0 free"},
		{"cancelled", `lockersh --lock $A -- ./ssh db1 2>said` + begun + `await says pinned; kill $job; wait $job; echo $?; lockersh --lock $A echo free`, "143 free"},
		{"killed", `lockersh --lock $A -- ./ssh db1 2>said` + begun + `await says pinned; kill -9 $job; lockersh --lock $A echo free`, "free"},
		{"chosen", `lockersh --lock $A --failover 1h -- ./ssh db1` + begun + `looked; ` + pins + finish, "0 0 free"},
		{"chosen, under the shepherd", `lockersh --lock $A --failover 1h "./ssh db1; :" 2>said` + begun + `kill -9 $job; await says 'kept by'; looked; ` + pins + `>close`, "0"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			cmd, said := script(t, "sh", `lockctl() { `+lockctl+` --admin `+admin+` "$@"; }`+remoteTools+c.script), new(strings.Builder)
			cmd.Stderr = said
			out, err := cmd.Output()
			if got := strings.Join(strings.Fields(string(out)), " "); err != nil || got != c.out {
				t.Errorf("got the output %q, %v; want %q\n%s", got, err, c.out, said)
			}
		})
	}
}

package command

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestFirstProcessOfAContainerReleasesItsLock(t *testing.T) {
	testenv.NeedRoot(t, "a pid namespace needs root")
	script := shtest.StartNode(t)
	for name, c := range map[string]struct{ script, out string }{
		"beside a service": {`sleep 100 & take; drop; echo $?; holds`, "0 0"},
		"slot":             {`take --slots 2; drop; echo $?; holds`, "0 0"},
		"last command":     {`take; exec lockersh --lock $A --release`, ""},
		"not held":         {`drop 2>said; echo $?`, "76"},
		"orphan":           {`take --slots 2; ( (await test -e go; exec lockersh --lock $A --release 2>said) & ); sleep 100 & >go; await test -s said; holds`, "1"},
	} {
		t.Run(name, func(t *testing.T) {
			cmd := script(t, "sh", `unshare --pid --fork --mount-proc --kill-child sh -c "$ENTRY"`)
			cmd.Env = append(cmd.Env, "ENTRY="+shtest.ScriptTools+c.script)
			out, err := cmd.CombinedOutput()
			if err != nil || strings.Join(strings.Fields(string(out)), " ") != c.out {
				t.Errorf("got %q, %v; want %q", out, err, c.out)
			}
		})
	}
}

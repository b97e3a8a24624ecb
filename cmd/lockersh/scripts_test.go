package main

import (
	"os"
	"regexp"
	"testing"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
)

// The manual's script locks itself. If it is killed, its child keeps the lock.
func TestScriptOfTheManualLocksItself(t *testing.T) {
	page, err := os.ReadFile("../../docs/guides/recipes-hosts.md")
	if err != nil {
		t.Fatal(err)
	}
	cmd := shtest.StartNode(t)(t, "sh", `cat >script <<'END'
#!/bin/sh -eu
`+string(regexp.MustCompile(`.*\|\| exec lockersh.*`).Find(page))+`
echo "$# $1"
(echo $$ >pid; until [ -e end ]; do sleep 0.05; done); :
END
		chmod +x script; ./script 'a  b' & await test -s pid; kill -9 $(cat pid)
		lockersh --lock db --timeout 0.3 true; echo $?; >end; lockersh --lock db echo free`)
	if out, err := cmd.Output(); string(out) != "1 a  b\n75\nfree\n" {
		t.Errorf("got %q, %v; want the argument, a busy lock, and then a free one", out, err)
	}
}

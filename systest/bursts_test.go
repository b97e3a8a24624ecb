package systest

import (
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/systest/farm"
)

func TestBusyServiceInNode(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	needInterpreters(t, "node")
	node := start(t, farm.Options{}).Nodes[0]
	for _, check := range []string{"order", "orderOfOtherCalls", "pipeline", "reentrantInBurst", "readers", "newest", "silentServer", "term", "helpersDie", "slowExit", "workers", "causes"} {
		t.Run(check, func(t *testing.T) {
			t.Parallel()
			d := newDesk(t)
			d.use(node)
			copyPrograms(t, d.dir, "bursts.mjs")
			d.expect(0, "", "node bursts.mjs "+check)
		})
	}
}

func TestLongLivedServiceInJava(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	needInterpreters(t, "javac")
	d := newDesk(t)
	d.use(start(t, farm.Options{}).Nodes[0])
	copyPrograms(t, d.dir, "Service.java")
	d.expect(0, "^$", `javac -d . *.java; mkdir wrap
		printf '#!/bin/sh\n[ ! -e trouble ] && exec %s "$@"\n' "$(command -v lockersh)" >wrap/lockersh; chmod +x wrap/lockersh`)
	d.expect(0, "", `PATH=$PWD/wrap:$PATH java -ea Service`)
}

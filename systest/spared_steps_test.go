package systest

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/lockerd/lockerd/systest/farm"
)

// This file checks that each client makes its requests inside a hold known as steps.

func TestDrainAndPauseSpareTheStepsOfEachClient(t *testing.T) {
	t.Parallel()
	d := pythonDesk(t, "sys")
	needInterpreters(t, "node")
	node := start(t, farm.Options{}).Nodes[0]
	d.use(node)
	d.env = append(d.env, "LOCKERD_ADMIN="+node.Admin())
	for _, file := range []string{nodeClient, "../client/python/lockerd.py", "../client/shell/lockerd.sh", "testdata/languages/steps.sh"} {
		must(t, os.WriteFile(d.path(filepath.Base(file)), must1(os.ReadFile(file))(t), 0o600))
	}
	d.expect(0, `^lockersh\nnode\npython\nshell\nsubshell\n$`, "lockersh --lock nightly -- sh -e steps.sh")
	d.expect(75, "drained", "lockersh --lock a --try true")
}

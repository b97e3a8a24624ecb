package systest

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testsig"
	"github.com/lockerd/lockerd/systest/farm"
)

// The paths of the programs under test. TestMain builds the programs without the race
// detector, as in a release.
var lockerd, lockersh, lockctl string

func TestMain(m *testing.M) {
	if os.Getenv(rescueEnv) != "" {
		os.Exit(rescue())
	}
	testsig.Default()
	testenv.QuickOnly(
		TestAgentServesClients, TestWaiterSurvivesTheLeadersDeath, TestQueueKeepsItsOrderWhenTheLeaderDies,
		TestSingleServerKeepsItsHoldsOverARestart, TestBackupRestoresToTheSameDigest, TestLocalLocksOutliveTheirServer,
		TestTranscriptsInDocsMatchARealNode, TestEveryVerbHasATranscriptInDocs, TestExamplesInDocsPrintWhatTheyShow,
		TestPageAndTestHaveTheSameCells, TestManualListsTheDifferencesFromFlock,
	)
	run := func(dir string) int {
		lockerd, lockersh, lockctl = filepath.Join(dir, "lockerd"), filepath.Join(dir, "lockersh"), filepath.Join(dir, "lockctl")
		return testenv.Isolated(m).Run()
	}
	if dir := os.Getenv(programsEnv); dir != "" {
		os.Exit(run(dir))
	}
	os.Exit(testenv.WithPrograms([]string{"dflock", "lockerd", "lockersh", "lockersh-checkpoint", "lockersh-docker", "lockctl", "pidwatch", "pidstat", "cr_checkpoint", "cr_restart"}, run))
}

// start runs a cluster until the test ends. If the test fails, it prints the end of each node's
// log.
func start(t *testing.T, o farm.Options) *farm.Farm {
	t.Helper()
	o.Binary = cmp.Or(o.Binary, lockerd)
	f, err := farm.New(limited(t, time.Minute), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			for _, n := range f.Nodes {
				log := n.Log()
				t.Logf("--- %s\n%s", n.Name, log[max(0, len(log)-6<<10):])
			}
		}
		if err := f.Close(); err != nil {
			t.Error(err)
		}
	})
	sharesBootID := f.Nodes[0].Named() && f.Nodes[0].Machine == nil
	if sharesBootID && o.Binary == lockerd { // the first release keeps no records of hosts
		awaitHosts(t, f)
	}
	return f
}

// awaitHosts waits until the table has a record of each node's host. The leader writes one a moment after the node
// has connected. Until then, the host passes for a container on another host with the same boot id.
func awaitHosts(t *testing.T, f *farm.Farm) {
	t.Helper()
	ctx := limited(t, time.Minute)
	must(t, farm.Await(ctx, "a record of each host", func() error {
		hosts, err := f.Nodes[0].API().Hosts(ctx)
		if err == nil && len(hosts) < len(f.Nodes) {
			err = fmt.Errorf("the cluster knows %d of %d hosts", len(hosts), len(f.Nodes))
		}
		return err
	}))
}

// limited returns the test's context with a timeout.
func limited(t testing.TB, d time.Duration) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeoutCause(t.Context(), d, fmt.Errorf("it took more than %v", d))
	t.Cleanup(cancel)
	return ctx
}

func leader(t *testing.T, f *farm.Farm) *farm.Node {
	t.Helper()
	n, err := f.AwaitLeader(limited(t, time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func ready(t *testing.T, f *farm.Farm) {
	t.Helper()
	if err := f.AwaitReady(limited(t, time.Minute)); err != nil {
		t.Fatal(err)
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

package systest

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// The file system bpf stands for any that is not known to be local.
func TestKilledPodKeepsItsLockUntilItsSuccessorHasSynced(t *testing.T) {
	f := newTieFarm(t, 1)
	if f == nil {
		return
	}
	logs := t.TempDir()
	f.asRoot(f.host, `mkdir /run/vol; mount -t bpf vol /run/vol`)
	pod := func(name, script string) *deskProgram {
		return startDeskProgram(rootShell(t, f.host), `exec unshare -pf --kill-child --mount-proc sh -c "$1" 2>"$2"`, script, filepath.Join(logs, name))
	}
	awaitLine := func(name, text string) {
		testwait.Within(t, time.Minute, name+" to say: "+text, isTrue(func() bool {
			said, _ := os.ReadFile(filepath.Join(logs, name))
			return strings.Contains(string(said), text)
		}))
	}
	const call, job = "exec lockersh --files /run/vol ", ` -- sh -c 'echo held >&2; echo; exec cat'`
	old := pod("old", call+"-v --lock db"+job)
	accepting := pod("accepting", call+"--lock risky --failover off --accept-late-writes"+job)
	awaitLine("old", "--files needs an agent")
	awaitLine("old", "held\n")
	old.kill()
	accepting.kill()

	stranger := pod("stranger", "umount /run/vol; mount -t bpf vol /run/vol; echo; "+call+"--lock db"+job)
	awaitLine("stranger", "lacks the job's mount of vol")
	stranger.kill()
	f.awaitHolds("db")
	isKilled := func(h api.Hold) bool { return h.Writes != nil && h.Writes.Gone != 0 }
	if holds := f.holds(); !slices.ContainsFunc(holds, isKilled) {
		t.Fatalf("the lock has moved without a sync: %+v", holds)
	}
	pod("hasty", "echo; "+call+"--try --lock db"+job)
	awaitLine("hasty", "by itself if it waits here")
	pod("new", call+"--quiet --lock db"+job)
}

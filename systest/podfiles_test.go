package systest

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/host/procfs"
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
		testwait.Within(t, time.Minute, name+" to say: "+text, func() error {
			said, _ := os.ReadFile(filepath.Join(logs, name))
			if !strings.Contains(string(said), text) {
				return fmt.Errorf("it has said %q, and the holds are %s", said, must1(json.Marshal(f.holds()))(t))
			}
			return nil
		})
	}
	const call, job = "exec lockersh --files /run/vol ", ` -- sh -c 'echo held >&2; echo; exec cat'`
	old := pod("old", call+"-v --lock db"+job)
	accepting := pod("accepting", call+"--lock risky --failover off --accept-late-writes"+job)
	awaitLine("old", "--files needs an agent")
	awaitLine("old", "held\n")
	killPod(t, old)
	killPod(t, accepting)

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

	// Each caller outlives its lockersh. The waiter attends to both holds at once, and ends only that of the dead caller.
	pod("callers", `echo; mkdir /run/callers; cd /run/callers; mkfifo input
		terms='--files /run/vol --lock pool --slots 2'
		await() { until grep -qs "$1" "$2"; do sleep 0.1; done; }
		for name in a b; do
			sh -c "lockersh --stdio $terms <>input >$name & echo \$! >$name.pid; exec sleep 600" &
			callers="$callers $!"; await granted $name; await . $name.pid; kill -9 $(cat $name.pid)
		done
		lockersh $terms 'echo got a slot' >said 2>&1 &
		for caller in $callers; do await "process $caller has lost its lockersh" said; done
		grep 'got a slot' said || echo both callers keep their slots >&2
		kill $caller; wait $!; cat said >&2; exec cat`)
	awaitLine("callers", "both callers keep their slots\n")
	awaitLine("callers", "got a slot\n")
}

// killPod ends all processes of a pod at once. A kill of unshare alone reaches the first process before the others.
// On a busy host, the shepherd then has time to flush the job's files, and to release the lock.
func killPod(t *testing.T, pod *deskProgram) {
	t.Helper()
	testwait.Until(t, "all threads of the pod to stop", func() bool {
		allStopped := true
		for _, p := range procfs.Descendants(must1(procfs.Table())(t), pod.Process.Pid) {
			_ = syscall.Kill(int(p.PID), syscall.SIGSTOP) // it may have ended
			threads, _ := procfs.Of(int(p.PID)).Threads() // likewise
			for _, thread := range threads {
				s, err := thread.Stat()
				allStopped = allStopped && err == nil && (s.State == 'T' || s.State == 'Z')
			}
		}
		return allStopped
	})
	pod.kill()
}

package systest

import (
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testfs"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

func TestMovedJobStaysPinnedByItsWrites(t *testing.T) {
	needCRIU(t)
	isInside := inside(t, syscall.CLONE_NEWPID|syscall.CLONE_NEWNS|syscall.CLONE_NEWNET|syscall.CLONE_NEWUTS)
	if !isInside {
		return
	}
	ownProc(t)
	shared := testfs.New(t, t.TempDir(), t.TempDir()).Point
	j := newJobs(t)
	a, b, file := j.farm.Nodes[0], j.farm.Nodes[3], j.file("job.ckpt")
	job := j.startJob(a, lockersh, "--lock", "job1", "--failover", "1h", "--files", shared, "--checkpointable", "--", "sh", "job")
	j.awaitProgress()
	j.mustRun(a, lockctl, "checkpoint", "--lock", "job1", "--suspend", "--file", file)
	waitEnded(job)
	j.mustRun(a, lockctl, "restart", "--node", b.Name, "--no-restore-pid", "--file", file)
	testwait.Until(t, "the pin on the new host", func() bool {
		return strings.Contains(j.mustRun(a, lockctl, "locks", "--lock", "job1", "--json"), "writes to "+shared)
	})
	must(t, os.WriteFile(j.file("stop"), nil, 0o644))
	j.awaitFree(a)
}

// The job's waiters would not know the file of lockctl, and would run the job again.
func TestLockctlLeavesRootsJobWithCheckpointsToItsLockersh(t *testing.T) {
	needCRIU(t)
	isInside := inside(t, syscall.CLONE_NEWPID|syscall.CLONE_NEWNS|syscall.CLONE_NEWNET|syscall.CLONE_NEWUTS)
	if !isInside {
		return
	}
	ownProc(t)
	j := newJobs(t)
	a := j.farm.Nodes[0]
	j.startJob(a, lockersh, "--lock", "job1", "--checkpoint", t.TempDir(), "--checkpoint-trust", "--", "sh", "job")
	j.awaitProgress()
	for _, mode := range []string{"--run", "--suspend"} {
		j.wantRefused(a, "send signal 41", lockctl, "checkpoint", "--lock", "job1", mode, "--file", j.file("job.ckpt"))
	}
	j.awaitProgress()
	must(t, os.WriteFile(j.file("stop"), nil, 0o644))
	j.awaitFree(a)
}

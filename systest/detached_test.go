package systest

import (
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testwait"
)

// detaching counts, and starts a detached worker whenever the file "detach" appears. It exits with 24 at "stop".
const detaching = `echo $$ >pid
until [ -e stop ]; do
	if [ -e detach ]; then (sh -c 'echo $$ >worker; while [ -e worker ]; do sleep 0.02; done' &); rm detach; fi
	echo $((n+=1)) >>out; sleep 0.02
done
exit 24`

func TestMigrationLosesNeitherAWorkerNorTheSuccessStatus(t *testing.T) {
	needCRIU(t)
	if !inside(t, syscall.CLONE_NEWPID|syscall.CLONE_NEWNS|syscall.CLONE_NEWNET|syscall.CLONE_NEWUTS) {
		return
	}
	j := newJobs(t)
	a, b := j.farm.Nodes[0], j.farm.Nodes[3]
	pidIn := func(name string) (pid string) {
		testwait.Until(t, "a pid in "+name, func() bool {
			text, _ := os.ReadFile(j.file(name))
			pid = strings.TrimSpace(string(text))
			return pid != ""
		})
		return pid
	}
	job := j.startJob(a, lockersh, "--lock", "job1", "--job", "job1", "--success-status", "3", "--success-status", "24", "--checkpointable", "--", "sh", "-c", detaching)
	pid := pidIn("pid")
	// The second round has a job that was already migrated, and so has other helpers.
	for round, file := range []string{j.file("first.ckpt"), j.file("second.ckpt")} {
		from, to := a, b
		if round == 1 {
			from, to = b, a
		}
		must(t, os.WriteFile(j.file("detach"), nil, 0o644))
		worker := pidIn("worker")
		named := "(" + worker + ")"
		testwait.Until(t, "the worker's detachment", func() bool {
			_, err := os.Stat(j.file("detach"))
			return err != nil
		})
		save := []string{lockctl, "checkpoint", "--node", from.Name, "--file", file}
		for _, how := range [][]string{{"--lock", "job1", "--suspend"}, {"--pid", pid, "--suspend"}, {"--pid", pid, "--kill"}} {
			j.wantRefused(a, named, append(save, how...)...)
		}
		j.wantRefused(a, "("+pid+")", append(save, "--pid", worker, "--suspend")...)
		if said := j.mustRun(a, append(save, "--pid", pid)...); !strings.Contains(said, named) {
			t.Errorf("a checkpoint without the worker does not name it: %s", said)
		}
		must(t, os.Remove(file))
		j.awaitProgress()

		must(t, os.Remove(j.file("worker")))
		testwait.Until(t, "the worker's end", func() bool {
			_, err := os.Stat("/proc/" + worker)
			return err != nil
		})
		j.mustRun(a, append(save, "--pid", pid, "--suspend")...)
		if round == 0 {
			waitEnded(job)
		}
		j.mustRun(a, lockctl, "restart", "--node", to.Name, "--file", file)
		j.awaitProgress()
	}
	must(t, os.WriteFile(j.file("stop"), nil, 0o644))
	j.awaitFree(a)
	j.mustRun(a, lockctl, "jobs", "--check", "--lock", "job1", "--within", "1h")
	if runs := j.mustRun(a, lockctl, "runs", "job1"); !strings.Contains(runs, " 24 ") {
		t.Errorf("no run has the job's status: %s", runs)
	}
}

package systest

import (
	"os"
	"strings"
	"syscall"
	"testing"
)

// A checkpoint cannot contain the pipe of --log, so a job with checkpoints gets the file of an outer call.
func TestAJobInsideALoggedOneCanBeSaved(t *testing.T) {
	needCRIU(t)
	t.Parallel()
	if !inside(t, syscall.CLONE_NEWPID|syscall.CLONE_NEWNS|syscall.CLONE_NEWNET|syscall.CLONE_NEWUTS) {
		return
	}
	j := newJobs(t)
	n := j.farm.Nodes[0]
	// Python closes the anchor of the outer job, which cannot be saved either.
	const outer = `import subprocess, sys; print("before", flush=True); sys.exit(subprocess.call(sys.argv[1:]))`
	j.mustRun(n, lockersh, "--lock", "outer", "--log", "log", "--", "python3", "-c", outer,
		lockersh, "--lock", "inner", "--checkpointable", "--", "sh", "-c", `"${0%/*}/cr_checkpoint" --self "$PWD/inner.ckpt" && echo saved`, lockersh)
	for place, text := range map[string]string{
		"the file":     string(must1(os.ReadFile(j.file("log")))(t)),
		"lockctl logs": j.mustRun(n, lockctl, "logs", "outer"),
	} {
		_, rest, _ := strings.Cut(text, "before\n")
		if !strings.Contains(rest, "\nsaved\n") {
			t.Errorf("%s lacks the output of both jobs in its order:\n%s", place, text)
		}
	}
}

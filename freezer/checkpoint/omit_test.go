package checkpoint

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// startMarked starts a process that looks like the cr_restart of the given job: see Job.Mark.
func startMarked(t *testing.T, omit Omit, job int) (pid int) {
	t.Helper()
	j := &Job{Manifest: &Manifest{Root: job}}
	if err := j.Mark(omit); err != nil {
		t.Fatal(err)
	}
	defer j.mark.Close()
	cmd := exec.Command("sleep", "600")
	cmd.ExtraFiles = []*os.File{j.mark}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Signal(unix.SIGKILL)
		_ = cmd.Wait()
	})
	return cmd.Process.Pid
}

// The target is a cr_restart, which the checkpoint leaves out. Its job contains a second
// cr_restart, with --omit-always, so the checkpoint must be refused. The second cr_restart runs
// below a shell, or has replaced the job's eldest process by exec.
func TestOmitAlwaysIsCheckedInARestartedJob(t *testing.T) {
	const shell, innerJob = 1 << 30, 1<<30 + 1 // no process has these pids
	inner := startMarked(t, OmitAlways, innerJob)
	aboveShell, aboveInner := startMarked(t, OmitMaybe, shell), startMarked(t, OmitMaybe, inner)
	for name, parents := range map[string]map[int]int{
		"below a shell":      {aboveShell: 1, shell: aboveShell, inner: shell, innerJob: inner},
		"the eldest process": {aboveInner: 1, inner: aboveInner, innerJob: inner},
	} {
		all, target := table{}, 0
		for pid, parent := range parents {
			all[pid] = process{pid: pid, parent: parent}
			if parent == 1 {
				target = pid
			}
		}
		if root, err := rootToSave(all, target); err == nil || !strings.Contains(err.Error(), "must be left out of checkpoints") {
			t.Errorf("%s: got the process %d, error %v; want a refusal", name, root, err)
		}
	}
}

// With --restore-sid or --restore-pgid, stages can stand between cr_restart and its job. A
// checkpoint leaves them out together with cr_restart.
func TestOmitLeavesOutTheStagesToo(t *testing.T) {
	const stage, leader, job = 1 << 30, 1<<30 + 1, 1<<30 + 2 // no process has these pids
	restarter := startMarked(t, OmitMaybe, job)
	all := table{}
	for pid, parent := range map[int]int{restarter: 1, stage: restarter, leader: stage, job: leader} {
		all[pid] = process{pid: pid, parent: parent}
	}
	if root, err := rootToSave(all, restarter); root != job || err != nil {
		t.Errorf("got the process %d, error %v; want the job, %d", root, err, job)
	}
}

package checkpoint

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
)

// If a pipe connects a job with a process outside the job, the checkpoint is refused, and the
// job runs on. Pipes between processes of the job are allowed.
func TestPipesToOtherProcessesAreRefused(t *testing.T) {
	t.Parallel()
	c := needCRIU(t)
	for script, want := range map[string]string{
		`sleep 1000 | cat`:              `the standard input of process`,
		`mkfifo f; sleep 1000 <>f`:      ``,
		`echo a | (read x; sleep 1000)`: ``,
	} {
		for _, outside := range []bool{false, true} {
			cmd := exec.Command("sh", "-c", script)
			cmd.Dir = t.TempDir()
			cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
			if outside {
				if _, err := cmd.StdoutPipe(); err != nil {
					t.Fatal(err)
				}
			}
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			await(t, "the job to run", func() bool {
				pids, err := Processes(cmd.Process.Pid)
				return err == nil && len(pids) > 1
			})
			target := Tree(cmd.Process.Pid)
			if want != "" && !outside {
				pids, _ := Processes(cmd.Process.Pid)
				target = Single(pids[len(pids)-1]) // one process of the pipeline
			}
			_, err := Checkpoint(t.Context(), Order{Target: target, File: cmd.Dir + "/ckpt", Signal: syscall.SIGKILL, CRIU: c})
			refused := errors.Is(err, syscall.EOPNOTSUPP) && strings.Contains(err.Error(), "is a pipe ")
			if refused != (outside || want != "") || !refused && err != nil {
				t.Errorf("%s (output to a pipe outside the job: %v): got error %v; want a refusal: %v", script, outside, err, outside || want != "")
			}
			if refused && onlyEnded(cmd.Process.Pid) {
				t.Errorf("%s: the job has ended, though its checkpoint was refused", script)
			}
			_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
			_ = cmd.Wait()
		}
	}
}

// A cr_restart that is still restoring its job cannot be checkpointed. The old file stays.
func TestRestartingJobIsNotCheckpointed(t *testing.T) {
	t.Parallel()
	c := needCRIU(t)
	sleep, err := exec.LookPath("sleep")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	// A process named cr_restart counts as restoring until it has called Job.Mark. So a copy of
	// sleep with that name is enough for this test.
	if out, err := exec.Command("cp", sleep, dir+"/cr_restart").CombinedOutput(); err != nil {
		t.Fatalf("%s, %v", out, err)
	}
	cmd := exec.Command(dir+"/cr_restart", "1000")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }()
	if err := os.WriteFile(dir+"/ckpt", []byte("good"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, err = Checkpoint(t.Context(), Order{Target: Tree(cmd.Process.Pid), File: dir + "/ckpt", Signal: syscall.SIGKILL, CRIU: c})
	if !errors.Is(err, syscall.EAGAIN) || !strings.Contains(err.Error(), "still restoring a job: try again") {
		t.Errorf("got error %v, want %v and the advice to try again", err, syscall.EAGAIN)
	}
	if text, err := os.ReadFile(dir + "/ckpt"); err != nil || string(text) != "good" || onlyEnded(cmd.Process.Pid) {
		t.Errorf("got the file %q, error %v; want the old file and a process that runs on", text, err)
	}
}

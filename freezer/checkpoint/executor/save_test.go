package executor

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/freezer/checkpoint"
)

// startWriter starts a job that sleeps, and has a file in its TMPDIR as its error output. If
// piped is set, its output is a pipe to this process. wait reaps the job.
func startWriter(t *testing.T, piped bool) (pid int, wait func() error) {
	t.Helper()
	needCRIU(t)
	dir := t.TempDir()
	log, err := os.Create(filepath.Join(dir, "kept"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	c := exec.Command("sleep", "1000")
	c.Env, c.Stderr, c.SysProcAttr = append(os.Environ(), "TMPDIR="+dir), log, &syscall.SysProcAttr{Setsid: true}
	if piped {
		_, err = c.StdoutPipe()
	}
	if err := errors.Join(err, c.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Process.Kill(); _ = c.Wait() })
	patiently.Until(t, "the job to sleep", func() bool { return stateOf(c.Process.Pid) == 'S' })
	return c.Process.Pid, c.Wait
}

// carryOut prepares an order in a new executor, and carries it out.
func carryOut(t *testing.T, action string, spec any, locks Locks) (string, error) {
	t.Helper()
	x := New("", nil)
	defer x.Close()
	p, err := x.Prepare(t.Context(), 1, action, toJSON(spec), locks)
	if err != nil {
		return "", err
	}
	return p.Freeze(t.Context())
}

// tableWithHold returns a table in which a process holds a lock. The table accepts a suspension.
func tableWithHold(pid int) *fakeLocks {
	locks := &fakeLocks{holds: []Hold{{Fence: 3, Locks: []string{"a"}, PID: pid, Here: true}}, answers: make(chan error, 1), ended: make(chan Hold, 1)}
	locks.answers <- nil
	return locks
}

// A job with a pipe to an outside process is not suspended. If it was saved with
// Order.Reconnect, the executor has no stream for it, and refuses the restart.
func TestJobWithAPipeIsNeitherSuspendedNorRestarted(t *testing.T) {
	pid, wait := startWriter(t, true)
	file, locks := filepath.Join(t.TempDir(), "job.ckpt"), tableWithHold(pid)
	_, err := carryOut(t, ActionCheckpoint, CheckpointSpec{Lock: "a", File: file, Suspend: true}, locks)
	if !errors.Is(err, checkpoint.ErrPipe) || locks.id != "" {
		t.Fatalf("suspend: got error %v, lock suspended: %v; want %v, false", err, locks.id != "", checkpoint.ErrPipe)
	}
	// This checkpoint succeeds only if the job still runs, and if the file does not exist.
	o := checkpoint.Order{Target: checkpoint.Tree(pid), File: file, Exclusive: true, Signal: syscall.SIGKILL, Reconnect: true, NoSync: true}
	if _, err := checkpoint.Checkpoint(t.Context(), o); err != nil {
		t.Fatal(err)
	}
	_ = wait()
	_, err = carryOut(t, ActionRestart, RestartSpec{File: file, Trust: true}, &fakeLocks{})
	if want := "the standard output of the job was a pipe from or to another process: restart it with cr_restart"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("restart: got error %v, want %q", err, want)
	}
}

func TestCheckpointNamesTemporaryFiles(t *testing.T) {
	pid, _ := startWriter(t, false)
	for _, suspend := range []bool{false, true} {
		text, err := carryOut(t, ActionCheckpoint, CheckpointSpec{Lock: "a", File: filepath.Join(t.TempDir(), "job.ckpt"), Suspend: suspend}, tableWithHold(pid))
		if err != nil || !strings.Contains(text, "; a restart needs ") || !strings.Contains(text, "/kept") {
			t.Errorf("suspend %v: got %q, error %v; want the name of the temporary file", suspend, text, err)
		}
	}
}

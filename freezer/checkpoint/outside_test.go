package checkpoint

import (
	"errors"
	"math"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// outsideVariable is set if the leader of our session is outside our pid namespace. A process
// that is started in a container, and gets no session of its own, has such a leader too.
const outsideVariable = "CHECKPOINT_TEST_OUTSIDE"

// closeInheritedFiles makes sure that the processes that we start inherit no files on mounts
// outside our mount namespace. CRIU could not find these mounts.
func closeInheritedFiles() error {
	if err := unix.CloseRange(3, math.MaxInt32, unix.CLOSE_RANGE_CLOEXEC); err != nil {
		return err
	}
	null, err := os.Open(os.DevNull)
	if err != nil {
		return err
	}
	return unix.Dup2(int(null.Fd()), 0)
}

// Preflight tests the host. Preflight must not fail because of inherited files that CRIU
// cannot save.
func TestPreflightIgnoresInheritedFiles(t *testing.T) {
	t.Parallel()
	needCRIU(t)
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	null, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()
	cmd := exec.CommandContext(t.Context(), "unshare", "--pid", "--fork", "--kill-child", "--mount-proc", program, "-test.run=^TestPreflight$")
	cmd.Env = append(os.Environ(), "GORACE=atexit_sleep_ms=0")
	cmd.ExtraFiles = []*os.File{null, null} // these files are open on a mount outside the new namespace
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("Preflight with inherited files failed: %v\n%s", err, out)
	}
}

// A job is refused if the leader of its session is outside our pid namespace, and the error
// says what to do. In the same pid namespace, jobs with a session of their own can be
// checkpointed.
func TestSessionFromOutsideTheNamespaceIsRefused(t *testing.T) {
	c := needCRIU(t)
	if sid, err := unix.Getsid(0); err != nil || sid != 0 {
		program, err := os.Executable()
		if err != nil {
			t.Fatal(err)
		}
		// unshare first makes the mount namespace, and then opens the program's file. So CRIU
		// finds the mount of this file.
		cmd := exec.CommandContext(t.Context(), "unshare", "--pid", "--fork", "--kill-child", "--mount-proc", program, "-test.v", "-test.timeout=2m",
			"-test.run=^(TestSessionFromOutsideTheNamespaceIsRefused|TestPreflight|TestRestartedJobHasTheRightSessionAndGroup)$/joins")
		cmd.Env = append(os.Environ(), outsideVariable+"=1", "GORACE=atexit_sleep_ms=0")
		out, err := cmd.CombinedOutput()
		for _, name := range []string{"TestSessionFromOutsideTheNamespaceIsRefused", "TestPreflight", "TestRestartedJobHasTheRightSessionAndGroup/a_member_joins_us"} {
			if !strings.Contains(string(out), "--- PASS: "+name+" ") {
				t.Errorf("%s did not pass in the new namespace", name)
			}
		}
		if err != nil || t.Failed() {
			t.Errorf("the tests in the new namespace failed: %v\n%s", err, out)
		}
		return
	}
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), roleVariable+"=count", outsideVariable+"=")
	cmd.SysProcAttr = &syscall.SysProcAttr{} // no session of its own
	j := startJob(t, cmd)
	_, err := Checkpoint(t.Context(), Order{Target: Tree(j.pid()), File: j.path("x"), CRIU: c})
	var e *Error
	if !errors.As(err, &e) || e.Class != Env || e.Errno != syscall.EOPNOTSUPP || !strings.HasSuffix(err.Error(), "start the job with setsid(1)") {
		t.Errorf("a job without a session of its own: got error %v, want %v and the advice to use setsid(1)", err, syscall.EOPNOTSUPP)
	}
	checkNoPrivateDirs(t, j.dir)
	j.awaitProgress(t)
}

package self

import (
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// userVariable is set if this program runs in a user namespace that a test has made.
const userVariable = "CHECKPOINT_TEST_USERS"

// setUpNamespaces prepares new pid and mount namespaces for CRIU.
func setUpNamespaces() error {
	if err := unix.Mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return err
	}
	// Inherited files are open on mounts outside the new namespace. CRIU would not find these
	// mounts.
	if err := unix.CloseRange(3, math.MaxInt32, unix.CLOSE_RANGE_CLOEXEC); err != nil {
		return err
	}
	null, err := os.Open(os.DevNull)
	if err != nil {
		return err
	}
	return unix.Dup2(int(null.Fd()), 0)
}

// lacksResource reports whether root has no CAP_SYS_RESOURCE, as in many containers. It then
// cannot even read the resource limits of other users' processes.
func lacksResource() bool {
	var data [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &data[0])
	return err != nil || data[0].Effective&(1<<unix.CAP_SYS_RESOURCE) == 0
}

// The server checkpoints jobs of other users. Without CAP_SYS_RESOURCE, the test runs itself
// again as root of a new user namespace, where it has that capability.
func TestJobsOfOtherUsersAreCheckpointed(t *testing.T) {
	needCRIU(t)
	if lacksResource() {
		program, err := os.Executable()
		if err != nil {
			t.Fatal(err)
		}
		cmd := exec.CommandContext(t.Context(), program, "-test.v", "-test.timeout=2m", "-test.run=^TestJobsOfOtherUsersAreCheckpointed$")
		cmd.Env = append(os.Environ(), userVariable+"=1", "GORACE=atexit_sleep_ms=0")
		ids := []syscall.SysProcIDMap{{Size: 65536}}
		cmd.SysProcAttr = &syscall.SysProcAttr{
			Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWPID | syscall.CLONE_NEWNS,
			UidMappings: ids, GidMappings: ids, GidMappingsEnableSetgroups: true,
		}
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState == nil {
			t.Skip("this test needs CAP_SYS_RESOURCE or user namespaces: ", err)
		}
		if err != nil || !strings.Contains(string(out), "--- PASS: TestJobsOfOtherUsersAreCheckpointed ") {
			t.Errorf("the test in the user namespace failed: %v\n%s", err, out)
		}
		return
	}
	t.Run("own job", func(t *testing.T) {
		j := startRole(t, Options{}, 65534, "app", "state.ckpt", "stay")
		j.awaitLine(t, "begun")
		touch(t, j.path("go"))
		checkListens(t, j.awaitLine(t, "false")[1])
		if e := j.event(t); e.Err != nil || e.UID != 65534 {
			t.Errorf("got the event %+v, want a success for user 65534", e)
		}
		st, err := os.Stat(j.path("state.ckpt"))
		if err != nil || st.Sys().(*syscall.Stat_t).Uid != 65534 || st.Mode() != 0o600 {
			t.Errorf("got the file %+v, error %v; want one of user 65534 with mode 0600", st, err)
		}
		if fileExists(j.path("state.ckpt.part")) {
			t.Error("the unfinished file was not removed")
		}
	})
	t.Run("unfinished file of a killed server", func(t *testing.T) {
		j := startServer(t, Options{}, 65534)
		touch(t, j.path("x.part"))
		if err := os.Chown(j.path("x.part"), 65534, 65534); err != nil {
			t.Fatal(err)
		}
		j.start(t, "asks", 65534, "x")
		if line := strings.Join(j.awaitLine(t, "false"), " "); line != "false <nil>" {
			t.Errorf("got the answer %q, want a success", line)
		}
		if fileExists(j.path("x.part")) {
			t.Error("the unfinished file was not removed")
		}
	})
	t.Run("job with a process of another user", func(t *testing.T) {
		j := startRole(t, Options{}, 0, "parent", "x")
		if line := strings.Join(j.awaitLine(t, "false"), " "); !strings.Contains(line, "it does not belong to this user alone: process ") {
			t.Errorf("got the answer %q, want a refusal that names the process", line)
		}
		checkNoFiles(t, j)
	})
	t.Run("directory of another user", func(t *testing.T) {
		closed := t.TempDir()
		for _, file := range []string{filepath.Join(closed, "x"), "/x"} {
			j := startRole(t, Options{}, 65534, "asks", file)
			if line := strings.Join(j.awaitLine(t, "false"), " "); !strings.Contains(line, "permission denied") {
				t.Errorf("%s: got the answer %q, want permission denied", file, line)
			}
			checkNoFiles(t, j)
		}
		if fileExists("/x") || fileExists("/x.part") {
			t.Error("the server has written /x or /x.part")
		}
	})
}

package systest

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

const (
	// insideEnv names the test that runs again in new namespaces.
	insideEnv = "SYSTEST_INSIDE"
	// programsEnv names the directory with the programs that the first run has built.
	programsEnv = "SYSTEST_PROGRAMS"

	// A run prints pidTaken if the test needs a certain pid, but a new thread of another process has
	// taken it. Such a run is repeated.
	pidTaken    = "a thread has the process number"
	insideTries = 5
)

// insideTime limits the run inside the namespaces. The limit is longer if environment variables ask
// for more rounds.
func insideTime() time.Duration {
	if number(killsEnv, 0) > 2 || number(checkpointKillsEnv, 0) > 3 || number(cutsEnv, 0)+number(firingsEnv, 0)+number(serviceKillsEnv, 0)+byHand() > 0 {
		return 3 * time.Hour
	}
	if os.Getenv(jobsEnv) == "all" {
		return 25 * time.Minute
	}
	return 4 * time.Minute
}

// inside runs the test again, as the first process of new namespaces. It returns true in that
// run, and false outside. CLONE_NEW* flags of clone(2) select the namespaces. The kernel
// ends everything in a new pid namespace together with the run. The run inherits the given
// files as its descriptors from 3 on.
func inside(t *testing.T, namespaces uintptr, files ...*os.File) bool {
	t.Helper()
	if os.Getenv(insideEnv) == t.Name() {
		return true
	}
	pattern := "^" + strings.ReplaceAll(t.Name(), "/", "$/^") + "$"
	limit := insideTime()
	var out []byte
	var err error
	for range insideTries {
		c := exec.CommandContext(limited(t, limit), "/proc/self/exe", "-test.run="+pattern, "-test.v", "-test.timeout="+(limit-20*time.Second).String())
		c.Env = append(os.Environ(), insideEnv+"="+t.Name(), programsEnv+"="+filepath.Dir(lockerd))
		c.ExtraFiles = files
		c.SysProcAttr = &syscall.SysProcAttr{Cloneflags: namespaces, Pdeathsig: syscall.SIGKILL}
		out, err = c.CombinedOutput()
		if c.Process == nil && errors.Is(err, syscall.EPERM) {
			t.Skip("creating namespaces needs root")
		}
		if !strings.Contains(string(out), pidTaken) {
			break
		}
	}
	if err == nil && testing.Short() && strings.Contains(string(out), "--- SKIP: "+t.Name()+" ") {
		t.Skipf("%s", out)
	}
	if err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()+" ") {
		t.Errorf("the run inside new namespaces ended with %v:\n%s", err, out)
	} else {
		t.Logf("%s", out)
	}
	return false
}

// ownProc mounts a /proc that shows this process's pid namespace.
func ownProc(t *testing.T) {
	t.Helper()
	must(t, syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""))
	must(t, syscall.Mount("proc", "/proc", "proc", 0, ""))
}

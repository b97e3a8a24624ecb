package executor

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// If this variable is set, the test program runs its arguments as lockersh does, with a sentinel.
const wrapperVariable = "EXECUTOR_TEST_WRAPPER"

// atWrapper runs the wrapper or one of its helper processes, if this process is one of them.
func atWrapper() {
	job.AtGate()
	if os.Getenv(wrapperVariable) == "" {
		return
	}
	j, err := job.Start(job.Options{Argv: os.Args[1:], Signals: job.Notify(), WaitAll: true})
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	<-j.Done()
	os.Exit(0)
}

// If a hold names a lockersh, the job is the command of that lockersh.
func TestJobOfLockershIsItsCommand(t *testing.T) {
	testenv.Need(t, testenv.SignalMasks)
	dir := t.TempDir()
	lockersh, runner := filepath.Join(dir, "lockersh"), filepath.Join(dir, batch.Program)
	for path, from := range map[string]string{lockersh: "/proc/self/exe", runner: "/bin/sh"} {
		program, err := os.ReadFile(from)
		if err := errors.Join(err, os.WriteFile(path, program, 0o700)); err != nil {
			t.Fatal(err)
		}
	}
	for _, tt := range []struct {
		name    string
		argv    []string
		below   string // names of all descendants of lockersh, sorted
		job     string // name of the job's eldest process
		refusal string
	}{
		{"command", []string{"sleep", "1000"}, "cat sleep", "sleep", ""},
		{"command that resembles the sentinel", []string{"env", "-i", "cat"}, "cat cat", "cat", ""},
		{"checkpointable command", []string{runner, "-c", "sleep 1000; :"}, "cat " + batch.Program + " sleep", "sleep", ""},
		{"nested lockersh", []string{lockersh, "sleep", "1000"}, "cat cat lockersh sleep", "sleep", ""},
		{"command and daemon", []string{"sh", "-c", "(sleep 1000 &); exec sleep 1000"}, "cat sleep sleep", "", "has 2 children"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := exec.Command(lockersh, tt.argv...)
			c.Env, c.SysProcAttr = append(os.Environ(), wrapperVariable+"=1"), &syscall.SysProcAttr{Setsid: true}
			_, err := c.StdinPipe()
			if err := errors.Join(err, c.Start()); err != nil {
				t.Fatal(err)
			}
			root := c.Process.Pid
			t.Cleanup(func() {
				all := tree(root)
				_ = syscall.Kill(-root, syscall.SIGKILL)
				_ = c.Wait()
				for _, pid := range all {
					_, _ = syscall.Wait4(pid, nil, 0, nil)
				}
			})
			patiently.Until(t, "the processes "+tt.below, func() bool {
				var names []string
				for _, pid := range tree(root) {
					if pid != root {
						names = append(names, filepath.Base(procfs.Of(pid).Argv0()))
					}
				}
				slices.Sort(names)
				return strings.Join(names, " ") == tt.below
			})
			pid, err := jobOf(root, &Hold{PID: root})
			if tt.refusal != "" {
				if err == nil || !strings.Contains(err.Error(), tt.refusal) {
					t.Errorf("got error %v, want %q", err, tt.refusal)
				}
				return
			}
			input := func(pid int) string { link, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/0", pid)); return link }
			if err != nil || procfs.Of(pid).Argv0() != tt.job || input(pid) != input(root) {
				t.Errorf("got the process %q with the input %q, error %v; want %q with the input of lockersh", procfs.Of(pid).Argv0(), input(pid), err, tt.job)
			}
		})
	}
}

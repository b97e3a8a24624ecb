package job

import (
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// startWithPID starts an idle process, and reports whether it got the free pid. A new thread of the
// Go runtime may take that number first.
func startWithPID(t *testing.T, pid int) bool {
	t.Helper()
	if err := os.WriteFile("/proc/sys/kernel/ns_last_pid", []byte(strconv.Itoa(pid-1)), 0); err != nil {
		t.Fatalf("cannot choose a pid: %v", err)
	}
	cmd := exec.Command("sleep", "1000")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	return cmd.Process.Pid == pid
}

// reuseSentinelPID runs a job, kills its sentinel, and tries to give the sentinel's pid to a new process
// before the job ends.
func reuseSentinelPID(t *testing.T, when string) (pid int, reused bool) {
	t.Helper()
	j, _ := prepareScript(t, "exec sleep 1000")
	killSentinel := func() {
		_ = syscall.Kill(pid, syscall.SIGKILL)
		awaitReaped(t, pid)
	}
	openSlowly(t, j, func(w *sentinel) {
		if pid = w.pid; when == "during Open" {
			killSentinel()
		}
	})
	if when == "after Open" {
		killSentinel()
	}
	reused = startWithPID(t, pid)
	_ = syscall.Kill(j.PID(), syscall.SIGKILL)
	j.Wait()
	return pid, reused
}

func TestProcessWithThePIDOfAKilledSentinelIsSpared(t *testing.T) {
	testenv.Need(t, testenv.ChosenPIDs)
	if !ownPIDs {
		t.Skip("run this test as root: it needs a new pid namespace")
	}
	for _, when := range []string{"during Open", "after Open"} {
		t.Run(when, func(t *testing.T) {
			for range 50 {
				if pid, reused := reuseSentinelPID(t, when); reused {
					if !running(pid) {
						t.Error("the Job has killed the process that reused the pid of its sentinel")
					}
					return
				}
			}
			t.Fatal("no process got the pid of the sentinel in 50 tries")
		})
	}
}

func TestProcessWithThePIDOfTheEndedCommandDoesNotChangeTheExit(t *testing.T) {
	testenv.Need(t, testenv.ChosenPIDs)
	if !ownPIDs {
		t.Skip("run this test as root: it needs a new pid namespace")
	}
	for range 50 {
		j, err := Start(Options{Argv: Shell([]string{"sleep 1000 & exit 3"}), WaitAll: true})
		if err != nil {
			t.Fatal(err)
		}
		<-j.Ended()
		reused := startWithPID(t, j.PID()) // our child, like an orphan of the command
		signalDescendants(syscall.SIGKILL)
		if exit := j.Wait(); exit != (Exit{Code: 3}) {
			t.Fatalf("got %+v, want the command's status 3", exit)
		}
		if reused {
			return
		}
	}
	t.Fatal("no process got the pid of the command in 50 tries")
}

package job

import (
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"testing"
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

// reuseWitnessPID runs a job, kills its witness, and tries to give the witness's pid to a new process
// before the job ends.
func reuseWitnessPID(t *testing.T, when string) (pid int, reused bool) {
	t.Helper()
	j, _ := prepareScript(t, "exec sleep 1000")
	killWitness := func() {
		_ = syscall.Kill(pid, syscall.SIGKILL)
		awaitReaped(t, pid)
	}
	openSlowly(t, j, func(w *witness) {
		if pid = w.pid; when == "during Open" {
			killWitness()
		}
	})
	if when == "after Open" {
		killWitness()
	}
	reused = startWithPID(t, pid)
	_ = syscall.Kill(j.PID(), syscall.SIGKILL)
	j.Wait()
	return pid, reused
}

func TestProcessWithThePIDOfAKilledWitnessIsSpared(t *testing.T) {
	if !ownPIDs {
		t.Skip("run this test as root: it needs a new pid namespace")
	}
	for _, when := range []string{"during Open", "after Open"} {
		t.Run(when, func(t *testing.T) {
			for range 50 {
				if pid, reused := reuseWitnessPID(t, when); reused {
					if !running(pid) {
						t.Error("the Job has killed the process that reused the pid of its witness")
					}
					return
				}
			}
			t.Fatal("no process got the pid of the witness in 50 tries")
		})
	}
}

func TestWitnessReportsASignalOnceIfItCannotBeReplaced(t *testing.T) {
	const s, other = syscall.SIGTERM, syscall.SIGUSR1
	for name, consume := range map[string]func(*witness){
		"saw":    func(w *witness) { w.saw(s) },
		"forget": func(w *witness) { w.forget(s) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newWitness()
			defer w.end()
			program := witnessProgram
			defer func() { witnessProgram = program }()
			witnessProgram = "/no/such/program"
			_ = syscall.Kill(w.pid, s)
			_ = syscall.Kill(w.pid, other)
			consume(w)
			if w.has(s) || w.saw(s) {
				t.Error("the next signal to us alone counts as sent to the group")
			}
			if !w.saw(other) {
				t.Error("the witness has lost another signal")
			}
			witnessProgram = program
			if w.saw(s) || w.saw(other) {
				t.Error("when processes can start again, an old signal counts as sent to the group")
			}
			_ = syscall.Kill(w.pid, s)
			if !w.saw(s) {
				t.Error("when processes can start again, a signal to the group counts as sent to us alone")
			}
		})
	}
}

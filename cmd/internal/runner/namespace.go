package runner

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"syscall"

	"github.com/lockerd/lockerd/internal/batch"
	"github.com/lockerd/lockerd/job"
)

// runInNewNamespace starts a second runner as the first process of a new pid namespace, and ends with
// the same exit status or signal as that runner. It is called if the saved command's pids are in use
// here; in the new namespace they are free. The second runner also makes the later checkpoints,
// because CRIU can save only processes in its own namespace.
func (r *runner) runInNewNamespace() (code int, err error) {
	r.Apart = true
	text, err := json.Marshal(r.Job)
	if err != nil {
		return batch.ExitInternal, err
	}
	cmd := exec.Command("/proc/self/exe")
	cmd.Args = append([]string{batch.Name, string(text)}, r.argv...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID | syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	r.warnings.bequeath()
	if err := cmd.Start(); err != nil {
		return batch.ExitOS, fmt.Errorf("start the command in a new pid namespace: %w", err)
	}
	go func() { // as long as this process lives
		for s := range r.signals {
			_ = cmd.Process.Signal(s)
		}
	}()
	_ = cmd.Wait() // ProcessState says how the process ended
	if status := cmd.ProcessState.Sys().(syscall.WaitStatus); status.Signaled() {
		job.EndBy(status.Signal())
	}
	return cmd.ProcessState.ExitCode(), nil
}

package executor

import (
	"errors"
	"fmt"
	"os"
	"syscall"

	"github.com/lockerd/lockerd/internal/host/atomicfile"
)

// statusSuffix is the suffix of the file that gets a restarted job's exit status.
const statusSuffix = ".status"

// removeStatus removes the exit status file of an earlier run of the job.
func removeStatus(file string) error {
	err := os.Remove(file + statusSuffix)
	if err == nil || errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return fmt.Errorf("remove the exit status of the job's last run: %w", err)
}

// writeStatus writes a job's exit status to a file beside the context file. The number is the
// one that a shell would show in $?. The file appears complete, or not at all.
func writeStatus(file string, status syscall.WaitStatus) error {
	return atomicfile.Write(file+statusSuffix, fmt.Appendln(nil, exitCode(status)), 0o644)
}

func exitCode(status syscall.WaitStatus) int {
	if status.Signaled() {
		return 128 + int(status.Signal())
	}
	return status.ExitStatus()
}

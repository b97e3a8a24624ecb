package executor

import (
	"encoding/json"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// runnersJob returns the options of a process that is a runner.
func runnersJob(pid int) (job batch.Job, isRunner bool) {
	args := procfs.Of(pid).Args()
	if len(args) < 2 || args[0] != batch.Name {
		return job, false
	}
	_ = json.Unmarshal([]byte(args[1]), &job) // the runner has read the same text
	return job, true
}

// outputsOfLockersh returns the files that the runner of pid has given its job as standard output and error.
func outputsOfLockersh(pid int) (files []fs.FileInfo) {
	for _, p := range lockershAbove(pid) {
		_, isRunner := runnersJob(p)
		for _, fd := range []int{unix.Stdout, unix.Stderr} {
			info, err := os.Stat(procfs.Of(p).FDPath(fd))
			if isRunner && err == nil {
				files = append(files, info)
			}
		}
	}
	return files
}

// successStatusOf returns the --success-status of the lockersh that runs pid, or "". The table does not have that list.
// It is in the arguments of the job's runner, or after a migration in those of its lockersh.
func successStatusOf(pid int) string {
	for _, p := range lockershAbove(pid) {
		job, isRunner := runnersJob(p)
		switch args := procfs.Of(p).Args(); {
		case isRunner:
			return job.Success
		case len(args) == 3 && args[1] == batch.MovedOption:
			var moved batch.Moved
			_ = json.Unmarshal([]byte(args[2]), &moved) // that lockersh has read the same text
			return moved.Success
		}
	}
	return ""
}

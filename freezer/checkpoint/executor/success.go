package executor

import (
	"encoding/json"

	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// successStatusOf returns the --success-status of the lockersh that runs pid, or "". The table does not have that list.
// It is in the arguments of the job's runner, or after a migration in those of its lockersh.
func successStatusOf(pid int) string {
	for _, p := range lockershAbove(pid) {
		switch args := procfs.Of(p).Args(); {
		case len(args) > 1 && args[0] == batch.Name:
			var job batch.Job
			_ = json.Unmarshal([]byte(args[1]), &job) // the runner has read the same text
			return job.Success
		case len(args) == 3 && args[1] == batch.MovedOption:
			var moved batch.Moved
			_ = json.Unmarshal([]byte(args[2]), &moved) // likewise
			return moved.Success
		}
	}
	return ""
}

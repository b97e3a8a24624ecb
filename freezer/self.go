package freezer

import (
	"context"

	"github.com/lockerd/lockerd/freezer/internal/selfwire"
)

// Checkpoint saves this program's whole job to a file, and returns. restored is false in the
// original job, and true in a job that cr_restart(1) has started from the file. Checkpoint
// needs another program to take the checkpoint, such as lockersh --checkpointable. To tell
// several restarts apart, or to stop waiting for the checkpoint, use package self.
func Checkpoint(path string) (restored bool, err error) {
	o, err := selfwire.Ask(context.Background(), path, false)
	return o.Restored, err
}

// CheckpointAndExit is like Checkpoint, but kills the job when the file is safely written. So
// it returns only with an error, or in the restarted job.
func CheckpointAndExit(path string) (restored bool, err error) {
	o, err := selfwire.Ask(context.Background(), path, true)
	return o.Restored, err
}

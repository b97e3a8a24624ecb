package runner

import (
	"errors"
	"fmt"

	"github.com/lockerd/lockerd/internal/holding/batch"
)

// With Job.MovesOnly, the job never meets files that are newer than its memory. The marks ensure that, also against the
// late context of a lost hold. A checkpoint after which the job runs on is only a trial, which shows whether it can be saved.
// The runner makes none unasked, because a checkpoint interrupts the job's system calls.
//
// Without --checkpoint-every, a restore uses the checkpoint up durably, before the job's first step. A failed restore
// keeps it.

var errUsedUp = errors.New("the job has run after its checkpoint")

// startAnew starts a command that no context can continue.
func (r *runner) startAnew(hadContexts bool) (code int, err error) {
	marks, _ := r.series.list(markSuffix) // only for the message
	undo, err := r.series.markRun()
	if err != nil {
		return batch.ExitOS, fmt.Errorf("note that the job runs: %w", err)
	}
	if hadContexts || len(marks) > 0 {
		r.say("the job's last run has left no checkpoint of its end, so the command starts from the beginning; what that run has printed is not removed")
	}
	code, err = r.start()
	if err != nil {
		undo()
		return code, err
	}
	r.dropContexts()
	return 0, nil
}

// dropContexts removes the contexts of a job that runs, and tells lockersh that nothing is wrong with it.
func (r *runner) dropContexts() {
	r.series.remove(r.series.fence, contextSuffix, trialSuffix)
	r.warnings.set(topicSaving, "")
}

package checkpoint

import (
	"context"
	"syscall"
	"time"
)

// The default of Plan.Timeout is restoreTime, and the time to read the images from a slow disk.
const (
	restoreTime = time.Minute
	restoreRate = 10e6 // bytes per second
)

// hang is the cause of a restore's end after Plan.Timeout.
type hang struct{ reason *Error }

func (h hang) Error() string { return h.reason.Error() }

// limitRestore returns a context that ends with a hang after the given time. It reads CRIU's log first, because
// the end of the context kills the job's processes, and CRIU logs their deaths as errors.
func limitRestore(ctx context.Context, limit time.Duration, logPath string) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(limit, func() {
		log := readLog(logPath)
		if log.jobFailed { // CRIU may wait for ever for such a process; its own errors end it, or are harmless
			cancel(hang{log.toError()})
			return
		}
		cancel(hang{fail(Temp, syscall.ETIMEDOUT, "CRIU has not restored the job within %v: check that the job's file systems answer, and try again; "+
			"an NFS server may keep a file for a lost host for some minutes", limit)})
	})
	return ctx, func() {
		timer.Stop()
		cancel(nil)
	}
}

package simulation

import (
	"context"
	"time"

	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/transport"
)

// This file has what lockersh tells the cluster for --log and --checkpoint-every. These messages share the hold's
// connection with its renewals and its release, and must harm neither.

// outputTime is how long lockersh waits for the cluster to store the end of a log.
const outputTime = 2 * time.Second

// withLog lets the frontend send the end of the log before the release.
func (j *fateJob) withLog(front keep.Frontend, l *locker.Locker) keep.Frontend {
	if !j.has("log") {
		return front
	}
	noteReport := front.ReportOutput
	front.ReportOutput = func(patience time.Duration) {
		ctx, cancel := context.WithTimeout(j.host.ctx, min(patience, outputTime))
		defer cancel()
		_ = l.ReportOutput(ctx, transport.Output{Path: "/log", Ended: true, Size: 5, Tail: "done\n"}) // lockersh only warns
		noteReport(patience)
	}
	return front
}

// reportCheckpoints says how the job has begun, and then notes each checkpoint while it works. It needs f.mu.
func (a *fateAttempt) reportCheckpoints() {
	j, f := a.job, a.job.host.fates
	if !j.has("checkpoint-every") || j.noRun {
		return
	}
	// After a refusal, the model's user starts the job over at once.
	last := j.savedHold()
	continues := last != nil && (j.has("preemptible") || uint64(last.Fence) >= a.otherRun)
	if continues {
		f.judgeContinuation(j, last)
	}
	f.tasks.Go(func() {
		var saved time.Time
		for holds, works := true, true; holds && f.ctx.Err() == nil; saved = time.Now() {
			a.process.do(func() { holds, works = j.holds(), j.works() })
			ctx, cancel := context.WithTimeout(f.ctx, f.term/2)
			if works {
				_ = a.lock.NoteCheckpoint(ctx, saved, continues) // the next note replaces a lost one
			}
			<-ctx.Done()
			cancel()
		}
	})
}

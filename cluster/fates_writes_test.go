package cluster

import (
	"context"
	"time"

	"github.com/lockerd/lockerd/internal/holder"
)

// fateFiler is the file server of a job with --files. It is out of reach from the job's first write, which
// waits in the kernel. No pause or kill of the job takes that write back.
type fateFiler struct {
	refreshed bool // lockersh has found the files on this server; needs f.mu
	returned  latch
}

func (h *fateHandle) WritesTo() (mount string) {
	if filer := h.job.filer; filer != nil {
		h.process.do(func() {
			if filer.refreshed {
				mount, h.job.work.pinAsked = "/nfs", true
			}
		})
	}
	return mount
}

func (h *fateHandle) refresh() {
	if filer := h.job.filer; filer != nil {
		h.process.do(func() { filer.refreshed = true })
	}
}

// flusher returns keep.Frontend.Flush, which is nil for a nil filer.
func (s *fateFiler) flusher() func(context.Context) holder.Flushed {
	if s == nil {
		return nil
	}
	return func(ctx context.Context) holder.Flushed {
		select {
		case <-s.returned:
		case <-ctx.Done():
		}
		return holder.Flushed{}
	}
}

// delayWrite lets a write arrive long after its job has paused, has ended, or has lost its lockersh.
func (f *fates) delayWrite() {
	defer f.endTrial()
	h, filer := pickOne(f.rng, f.hostsOf(agentHost, deskHost)), &fateFiler{returned: make(latch)}
	j := f.startTrial(&holderKind{name: "writer", failover: true, endless: true, shape: singleShape, filer: filer}, h)
	f.awaitJobs(settleTime, "the writer does not begin", j.holds)
	finish := func() {
		for _, habit := range j.work.habits {
			habit.endAt = time.Now()
		}
		j.update()
	}
	switch f.rng.IntN(4) {
	case 0:
		f.locked(finish)
	case 1:
		f.locked(func() {
			j.cutShort = true
			j.exit(j.wrapper)
		})
	default:
		f.cutOff(h) // before the job's first ping
	}
	next := f.startTrial(standbyJob, pickOne(f.rng, f.hostsOf(serverHost)))
	time.Sleep(3 * f.term) // less than powerOffAfter
	f.repair()
	f.locked(func() {
		f.noteLocked(j.lock, "the write of %s arrives", j)
		filer.returned.set()
		if !next.began.IsZero() {
			f.failLocked(j.lock, "LATE WRITE: %s overwrites the data of %s", j, next)
		}
		finish()
	})
	f.awaitStart(next, f.failoverBound())
}

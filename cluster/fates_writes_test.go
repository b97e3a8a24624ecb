package cluster

import (
	"context"
	"time"

	"github.com/lockerd/lockerd/internal/holder"
)

// fateFiler is the file server of a job. It is out of reach from the job's first write, which
// waits in the kernel. No pause or kill of the job takes that write back.
type fateFiler struct {
	named     bool   // the job has --files
	atRefresh func() // if not nil, it runs just before lockersh pins the hold for --files
	opened    latch  // the job has had a file open, so briefly that only lockersh has seen it
	returned  latch
}

const fateFile = "/nfs/data"

func (h *fateHandle) AwaitWrites(ctx context.Context) (holder.WritesSeen, bool) {
	var opened latch
	if j := h.job; j.filer != nil && h.process == j.wrapper {
		opened = j.filer.opened
	}
	select {
	case <-opened:
		h.process.do(func() { h.job.work.pinAsked = true })
		return holder.WritesSeen{Path: fateFile}, true
	case <-ctx.Done():
		return holder.WritesSeen{}, false
	}
}

func (h *fateHandle) refresh() (writesTo string) {
	filer := h.job.filer
	if filer == nil || !filer.named {
		return ""
	}
	h.process.do(func() { h.job.work.pinAsked = true })
	if filer.atRefresh != nil {
		filer.atRefresh()
	}
	return fateFile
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
	filer := &fateFiler{named: f.chance(2), opened: make(latch), returned: make(latch)}
	h := pickOne(f.rng, f.hostsOf(agentHost))
	if filer.named {
		h = pickOne(f.rng, f.hostsOf(agentHost, deskHost))
	}
	if filer.named && f.chance(3) {
		filer.atRefresh = func() { f.cutOff(h) }
	}
	j := f.startTrial(&holderKind{name: "writer", failover: true, endless: true, shape: singleShape, filer: filer}, h)
	if filer.atRefresh != nil {
		f.awaitJobs(settleTime, "the writer does not get the lock", func() bool { return j.work.pinAsked })
	} else {
		f.awaitJobs(settleTime, "the writer does not begin", j.holds)
		f.disturbWriter(j)
	}
	next := f.startTrial(standbyJob, pickOne(f.rng, f.hostsOf(serverHost)))
	time.Sleep(3 * f.term) // less than powerOffAfter
	f.repair()
	f.locked(func() {
		f.noteLocked(j.lock, "the file server of %s returns", j)
		filer.returned.set()
		if !j.began.IsZero() && !next.began.IsZero() {
			f.failLocked(j.lock, "LATE WRITE: %s overwrites the data of %s", j, next)
		}
		j.finishWriting()
	})
	f.awaitStart(next, f.failoverBound())
}

// finishWriting needs f.mu.
func (j *fateJob) finishWriting() {
	for _, habit := range j.work.habits {
		habit.endAt = time.Now()
	}
	j.update()
}

func (f *fates) disturbWriter(j *fateJob) {
	if !j.filer.named {
		f.openDuringRenewal(j)
	}
	switch f.rng.IntN(5) {
	case 0:
		f.locked(j.finishWriting)
		time.Sleep(time.Second)
		if f.chance(2) {
			f.locked(func() {
				j.cutShort = true
				terminate.deal(j)
			})
		}
	case 1:
		f.hit(j, killLockersh)
		time.Sleep(f.within(0, f.term))
		if !f.chance(3) {
			f.cutOff(j.host)
		}
	case 2:
		time.Sleep(f.within(0, f.term)) // before or after some renewals
		f.cutOff(j.host)
	default:
		f.cutOff(j.host) // before the job's next ping
	}
}

// openDuringRenewal lets the pin of a job without --files overtake a renewal that has no pin.
func (f *fates) openDuringRenewal(j *fateJob) {
	const delay = 200 * time.Millisecond
	f.locked(func() { j.work.atUnpin, j.work.unpinDelay = j.filer.opened.set, delay })
	select {
	case <-j.filer.opened:
	case <-time.After(f.term):
		f.locked(func() { f.failLocked(j.lock, "STUCK: %s does not renew its hold", j) })
	}
	time.Sleep(2 * delay)
}
